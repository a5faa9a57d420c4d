#!/usr/bin/env bash
# Upgrades the running Compose cluster to the version in this clone, one node at a time.
#
#   git pull && deploy/upgrade.sh
#   KLAMM_COPY=8 deploy/upgrade.sh      the second cluster
#
#   --force       go on even if the cluster cannot spare a node, and accept the outage
#   --no-build    use the image `klamm` as it is
#   --timeout S   how long a node may take to be ready, and replicas to be in sync [default: 300]
#
# It finds the cluster's override files, profiles and variables in its containers. It stops at the first
# failure, and can be run again. Exit status: 0 success, 1 failure, 2 usage error.
set -euo pipefail
deploy=$(cd "$(dirname "$0")" && pwd)

prefix=klamm${KLAMM_COPY:-}
helper=$prefix-upgrade
SETTLE_S=15  # How long a cluster may take to show that it can spare a node.
PROBES=3     # A busy node may miss a health check.

force=false
build=true
timeout_s=300
while [ $# -gt 0 ]; do
  case $1 in
    --force) force=true ;;
    --no-build) build=false ;;
    --timeout)
      [[ ${2:-} =~ ^[1-9][0-9]{0,8}$ ]] || { echo "upgrade: --timeout needs a number of seconds." >&2; exit 2; }
      timeout_s=$2
      shift
      ;;
    -h | --help) sed -n '1d; /^#/!q; s/^# \{0,1\}//p' "$0"; exit ;;
    *) echo "upgrade: there is no option $1; see --help." >&2; exit 2 ;;
  esac
  shift
done

fail() {
  echo "upgrade: $*" >&2
  exit 1
}

# label CONTAINER NAME
label() { docker container inspect --format "{{index .Config.Labels \"com.docker.compose.$2\"}}" "$1"; }

# variable CONTAINER NAME: prints its value, or fails if the container lacks it.
variable() {
  docker container inspect --format '{{range .Config.Env}}{{println .}}{{end}}' "$1" | grep "^$2=" | cut -d= -f2-
}

# Sets `project`, and `services` and `containers` in the same order. A profile is in use if its services exist.
find_cluster() {
  local any service container
  any=$(docker ps --all --quiet --filter "name=^/?$prefix-(controller|broker)-[0-9]+$" | sed -n 1p)
  [ -n "$any" ] || fail "there is no container named $prefix-controller-1 or the like. For a second cluster, set KLAMM_COPY."
  project=$(label "$any" project)
  services=()
  containers=()
  while read -r service container; do
    services+=("$service")
    containers+=("$container")
  done < <(docker ps --all --filter "label=com.docker.compose.project=$project" \
    --filter label=com.docker.compose.oneoff=False \
    --format '{{.Label "com.docker.compose.service"}} {{.Names}}' | grep -E '^((controller|broker)-[0-9]+|console) ' | sort)
}

# Sets `overrides` to the files that the containers were started with, apart from docker-compose.yml.
find_overrides() {
  local container files file first started_in
  overrides=()
  for container in "${containers[@]}"; do
    IFS=, read -ra files <<< "$(label "$container" project.config_files)"
    # Compose 1.29 keeps the paths as they were typed, and the directory of the first one.
    first=${files[0]}
    started_in=$(label "$container" project.working_dir)
    started_in=${started_in%"/$(dirname "$first")"}
    for file in "${files[@]:1}"; do
      [[ $file = /* ]] || file=$started_in/$file
      # This clone may be another one than that of the running version.
      [[ $file != */deploy/secure.yml ]] || file=$deploy/secure.yml
      [ -f "$file" ] || fail "$container was started with $file, which does not exist. Put it back."
      printf '%s\n' ${overrides[@]+"${overrides[@]}"} | grep -qxF "$file" || overrides+=("$file")
    done
  done
}

# Exports the variables of the Compose files, with the values that the containers have.
restore_variables() {
  local index container listeners name file
  for index in "${!services[@]}"; do
    container=${containers[index]}
    [[ ${services[index]} = broker-* ]] || continue
    CLUSTER_ID=$(variable "$container" CLUSTER_ID)
    KAFKA_CREATE_TOPICS=$(variable "$container" KAFKA_CREATE_TOPICS)
    KLAMM_BIND_ADDRESS=$(docker container inspect --format '{{(index .HostConfig.PortBindings "9464/tcp" 0).HostIp}}' "$container")
    listeners=$(variable "$container" KAFKA_ADVERTISED_LISTENERS)
    listeners=${listeners##*HOST://}
    KLAMM_ADVERTISED_HOST=${listeners%:*}
    export CLUSTER_ID KAFKA_CREATE_TOPICS KLAMM_BIND_ADDRESS KLAMM_ADVERTISED_HOST KLAMM_COPY=${KLAMM_COPY:-}
    break
  done
  for file in ${overrides[@]+"${overrides[@]}"}; do
    for name in $(sed 's/^ *#.*//; s/\$\$//g' "$file" | grep -oE '\$\{?[A-Za-z_][A-Za-z0-9_]*' | tr -d '${' | sort -u); do
      restore_variable "$name" "$file"
    done
  done
}

# restore_variable NAME FILE: a container shows a user's own variable only if it has one of the same name.
restore_variable() {
  local container value
  for container in "${containers[@]}"; do
    if value=$(variable "$container" "$1") && grep -qE "$1[:=] *[\"']?\\$\\{?$1" "$2"; then
      export "$1=$value"
      return
    fi
  done
  [ -n "${!1+set}" ] || grep -qs "^$1=" "$deploy/.env" ||
    fail "$2 uses \$$1, and the containers do not show its value. Run this again with $1 set as at the cluster's start, or empty if it was not set."
}

compose() {
  local command=(docker compose) file
  docker compose version > /dev/null 2>&1 || command=(docker-compose)
  command+=(--project-name "$project" --file "$deploy/docker-compose.yml")
  for file in ${overrides[@]+"${overrides[@]}"}; do
    command+=(--file "$file")
  done
  "${command[@]}" "$@" < /dev/null
}

# state CONTAINER: prints nothing if there is none.
state() { docker container inspect --format '{{.State.Status}}' "$1" 2> /dev/null || true; }

is_ready() {
  [ "$(state "$1")" = running ] && docker exec "$1" python -S /opt/klamm/share/healthcheck.py > /dev/null 2>&1
}

has_failed() {
  local _
  for _ in $(seq "$PROBES"); do
    ! is_ready "$1" || return 1
    [ "$(state "$1")" = running ] || return 0
    sleep 1
  done
}

# gate controller|broker|in-sync SECONDS: asks the new version, in a container that no step replaces.
gate() { docker exec "$helper" python -m klamm_tools.container.upgrade_gate "$@"; }

# replace INDEX OPTION…: Compose leaves a container alone if it is running and up to date.
replace() {
  [ "$(state "${containers[$1]}")" != paused ] || docker unpause "${containers[$1]}" > /dev/null
  compose up --detach --no-deps --no-build "${@:2}" "${services[$1]}" ||
    fail "Compose could not replace ${services[$1]}. Correct that, and run this again."
}

wait_until_ready() {
  local container=${containers[$1]} deadline=$((SECONDS + timeout_s))
  until is_ready "$container"; do
    if [ "$(state "$container")" != running ] || [ "$SECONDS" -ge "$deadline" ]; then
      docker logs --tail 10 "$container" >&2 || true
      fail "${services[$1]} is not ready, so no other node was touched after it. Read \`docker logs $container\`, correct the cause, and run this again: it begins with that node."
    fi
    sleep 1
  done
}

wait_until_in_sync() {
  gate in-sync "$timeout_s" ||
    fail "some replicas are not in sync after $timeout_s s. Run this again once \`klamm status\` says that all are."
}

find_cluster
find_overrides
restore_variables

failed=()
working=()
for index in "${!services[@]}"; do
  [ "${services[index]}" != console ] || continue
  if has_failed "${containers[index]}"; then failed+=("$index"); else working+=("$index"); fi
done
if [ ${#failed[@]} -gt 1 ] && ! $force; then
  names=$(for index in "${failed[@]}"; do printf ' %s' "${services[index]}"; done)
  fail "several nodes are not ready:$names. Nothing was changed. Bring them back, or replace them all at once with --force."
fi

if $build; then
  compose build controller-1 || fail "the image could not be built. Nothing was changed."
fi

# Its name also keeps a second upgrade from starting.
[ -z "$(state "$helper")" ] ||
  fail "another upgrade is running. If it is not, run \`docker rm --force $helper\`."
compose run --detach --no-deps --name "$helper" console sleep infinity > /dev/null
trap 'docker rm --force --volumes "$helper" > /dev/null' EXIT

if [ ${#failed[@]} -gt 0 ]; then
  for index in "${failed[@]}"; do
    echo "${services[index]} is not ready, so it is replaced first."
    replace "$index" --force-recreate
  done
  for index in "${failed[@]}"; do
    wait_until_ready "$index"
  done
  $force || wait_until_in_sync
fi

for index in ${working[@]+"${working[@]}"}; do
  service=${services[index]}
  if $force; then
    gate in-sync 0 2> /dev/null && must_get_in_sync=true || must_get_in_sync=false
  else
    must_get_in_sync=true
    for condition in in-sync "${service%-*}"; do
      gate "$condition" "$SETTLE_S" ||
        fail "the cluster cannot spare $service, which was not touched. Follow the advice above, or accept an outage with --force."
    done
  fi
  replace "$index"
  wait_until_ready "$index"
  ! $must_get_in_sync || wait_until_in_sync
  echo "$service is up to date."
done

for index in "${!services[@]}"; do
  [ "${services[index]}" != console ] || replace "$index"
done
echo "All nodes run $(docker exec "$helper" klamm --version)."
