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

# containers FILTER FORMAT: lists those of the project's services.
containers() {
  docker ps --all --filter "label=com.docker.compose.project=$project" \
    --filter label=com.docker.compose.oneoff=False --filter "label=com.docker.compose.service$1" --format "$2"
}

# container SERVICE: its newest container. After a failure, Compose may have left an older one, under another name.
container() { containers "=$1" '{{.Names}}' | sed -n 1p; }

# Sets `project`, `nodes` and `services`. A profile is in use if its containers exist.
find_cluster() {
  local any
  any=$(docker ps --all --quiet --filter "name=^/?$prefix-(controller|broker)-[0-9]+$" | sed -n 1p)
  [ -n "$any" ] || fail "there is no container named $prefix-controller-1 or the like. For a second cluster, set KLAMM_COPY."
  project=$(label "$any" project)
  services=$(containers "" '{{.Label "com.docker.compose.service"}}' | grep -E '^((controller|broker)-[0-9]+|console)$' | sort -u)
  nodes=$(grep -v console <<< "$services")
}

# find_files SERVICE: sets `files` to the Compose files with which its container was created.
find_files() {
  local container typed file directory started_in
  container=$(container "$1")
  IFS=, read -ra typed <<< "$(label "$container" project.config_files)"
  # Compose 1.29 keeps the paths as they were typed, and the directory of the first one.
  directory=$(label "$container" project.working_dir)
  started_in=${directory%"/$(dirname "${typed[0]}")"}
  [ "$started_in/$(dirname "${typed[0]}")" = "$directory" ] || [ "$(dirname "${typed[0]}")" = . ] || started_in=$PWD
  typed[0]=$directory/$(basename "${typed[0]}")
  files=()
  for file in "${typed[@]}"; do
    [[ $file = /* ]] || file=$started_in/$file
    case $file in  # The running version may come from another clone.
      */deploy/docker-compose.yml | */deploy/secure.yml) file=$deploy/$(basename "$file") ;;
    esac
    [ -f "$file" ] ||
      fail "$container was started with $(basename "$file"), but there is no $file. Put it there, or run this in the directory in which you started the cluster."
    files+=("$file")
  done
}

# Exports the variables of docker-compose.yml, with the values that the containers have.
restore_variables() {
  local broker listeners
  broker=$(container "$(grep -m 1 broker <<< "$nodes")")
  CLUSTER_ID=$(variable "$broker" CLUSTER_ID)
  KAFKA_CREATE_TOPICS=$(variable "$broker" KAFKA_CREATE_TOPICS || true)
  KLAMM_BIND_ADDRESS=$(docker container inspect --format '{{(index .HostConfig.PortBindings "9464/tcp" 0).HostIp}}' "$broker")
  listeners=$(variable "$broker" KAFKA_ADVERTISED_LISTENERS)
  listeners=${listeners##*HOST://}
  listeners=${listeners%%,*}
  KLAMM_ADVERTISED_HOST=${listeners%:*}
  export CLUSTER_ID KAFKA_CREATE_TOPICS KLAMM_BIND_ADDRESS KLAMM_ADVERTISED_HOST KLAMM_COPY=${KLAMM_COPY:-}
}

# restore_own_variables FILE: exports those of a user's file, unless they are set. A container shows one only if
# the file passes it on under the same name: `NAME: ${NAME}`, or just `NAME`.
restore_own_variables() {
  local text name
  text=$(sed -E 's/(^| )#.*//; s/\$\$//g' "$1" | tr -d "\"'\r")
  for name in $(grep -oE '\$\{?[A-Za-z_][A-Za-z0-9_]*' <<< "$text" | tr -d '${' | sort -u); do
    if [ -n "${!name+set}" ] || grep -qs "^$name=" "$(dirname "${files[0]}")/.env"; then
      continue
    fi
    grep -qE "(^|[^A-Za-z0-9_])${name}[:=] *[$][{]?$name(:?[-?][^}]*)?[}]? *(\$|[],])" <<< "$text" && export_from_container "$name" ||
      fail "$1 uses \$$name, and the containers do not show its value. Run this again with $name set as at the cluster's start, or empty if it was not set."
  done
  for name in $(tr '[],{}' '\n' <<< "$text" | sed -nE 's/^[ -]*([A-Z][A-Z0-9_]*)(: *(null|~)?)? *$/\1/p' | sort -u); do
    [ -n "${!name+set}" ] || export_from_container "$name" || true
  done
}

export_from_container() {
  local service value
  for service in $services; do
    if value=$(variable "$(container "$service")" "$1"); then
      export "$1=$value"
      return
    fi
  done
  return 1
}

# compose SERVICE ARGUMENT…: runs Compose with the files of that service.
compose() {
  local command=(docker compose) file
  docker compose version > /dev/null 2>&1 || command=(docker-compose)
  find_files "$1"
  for file in "${files[@]}"; do
    command+=(--file "$file")
  done
  "${command[@]}" --project-name "$project" "${@:2}" < /dev/null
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

# replace SERVICE OPTION…: Compose leaves a container alone if it is running and up to date.
replace() {
  [ "$(state "$(container "$1")")" != paused ] || docker unpause "$(container "$1")" > /dev/null
  compose "$1" up --detach --no-deps --no-build "${@:2}" "$1" ||
    fail "Compose could not replace $1. Correct that, and run this again."
}

wait_until_ready() {
  local container deadline=$((SECONDS + timeout_s))
  container=$(container "$1")
  until is_ready "$container"; do
    if [ "$(state "$container")" != running ] || [ "$SECONDS" -ge "$deadline" ]; then
      docker logs --tail 10 "$container" >&2 || true
      fail "$1 is not ready, so no other node was touched after it. Read \`docker logs $container\`, correct the cause, and run this again: it begins with that node."
    fi
    sleep 1
  done
}

wait_until_in_sync() {
  gate in-sync "$timeout_s" ||
    fail "some replicas are not in sync after $timeout_s s. Run this again once they are. If a broker cannot catch up, correct the cause and stop its container: the next run then replaces it first."
}

find_cluster
restore_variables
for service in $services; do
  find_files "$service"
  for file in "${files[@]}"; do
    [[ $file = "$deploy"/docker-compose.yml || $file = "$deploy"/secure.yml ]] || restore_own_variables "$file"
  done
done

failed=
working=
for node in $nodes; do
  if has_failed "$(container "$node")"; then failed+=" $node"; else working+=" $node"; fi
done
if [ "$(wc -w <<< "$failed")" -gt 1 ] && ! $force; then
  fail "several nodes are not ready:$failed. Nothing was changed. Bring them back, or replace them all at once with --force."
fi

any_node=$(sed -n 1p <<< "$nodes")
if $build; then
  compose "$any_node" build controller-1 || fail "the image could not be built. Nothing was changed."
fi

# Its name also keeps a second upgrade from starting.
[ -z "$(state "$helper")" ] ||
  fail "another upgrade is running. If it is not, run \`docker rm --force $helper\`."
compose "$any_node" run --detach --no-deps --name "$helper" console sleep infinity > /dev/null
trap 'docker rm --force --volumes "$helper" > /dev/null' EXIT

for node in $failed; do
  echo "$node is not ready, so it is replaced first."
  replace "$node" --force-recreate
done
for node in $failed; do
  wait_until_ready "$node"
done
[ -z "$failed" ] || $force || wait_until_in_sync

for node in $working; do
  must_get_in_sync=true
  if $force; then
    gate in-sync 0 2> /dev/null || must_get_in_sync=false
  else
    gate "${node%-*}" "$SETTLE_S" ||
      fail "the cluster cannot spare $node, which was not touched. Follow the advice above, or accept an outage with --force."
  fi
  before=$(containers "=$node" '{{.ID}}')
  replace "$node"
  if [ "$(containers "=$node" '{{.ID}}')" != "$before" ]; then
    wait_until_ready "$node"
    ! $must_get_in_sync || wait_until_in_sync
  fi
  echo "$node is up to date."
done

[ -z "$(container console)" ] || replace console
echo "All nodes run $(docker exec "$helper" klamm --version)."
