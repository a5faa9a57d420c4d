# Checks a release, and publishes it if the repository says where: see "Release" in CONTRIBUTING.md.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with: {python-version: "3.11"}
      - run: go install github.com/fullstorydev/grpcurl/cmd/grpcurl@v1.9.3 && echo "$(go env GOPATH)/bin" >> "$GITHUB_PATH"
      - name: Allow the tests' namespaces
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: make release
      - uses: actions/upload-artifact@v4
        if: always()
        with: {name: "reports-release", path: build/reports, if-no-files-found: ignore}
      - name: The tag is the version
        if: github.ref_type == 'tag'
        run: test -f "dist/klamm-${GITHUB_REF_NAME#v}.tar.gz"
      - uses: actions/upload-artifact@v4
        with: {name: dist, path: dist}

  pypi:
    needs: check
    if: github.ref_type == 'tag' && vars.PUBLISH_TO_PYPI == 'true'
    runs-on: ubuntu-latest
    environment: pypi
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v4
        with: {name: dist, path: dist}
      # Without a token, PyPI trusts this workflow itself.
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          password: ${{ secrets.PYPI_TOKEN }}

  image:
    needs: check
    if: github.ref_type == 'tag' && vars.IMAGE != ''
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - uses: docker/setup-qemu-action@v3
      - uses: docker/setup-buildx-action@v3
      - uses: docker/login-action@v3
        with:
          registry: ${{ vars.IMAGE_REGISTRY }}
          username: ${{ secrets.IMAGE_USER }}
          password: ${{ secrets.IMAGE_PASSWORD }}
      - uses: docker/build-push-action@v6
        with:
          file: deploy/Dockerfile
          context: .
          platforms: linux/amd64,linux/arm64
          push: true
          tags: |
            ${{ vars.IMAGE }}:${{ github.ref_name }}
            ${{ vars.IMAGE }}:latest
