#!/bin/sh
# Starts what klamm_tools/container/plan.py decides. A command (`docker run klamm klamm --help`) is run as it
# stands. The start scripts of other images are links to this one, and are told apart by their names.
case "${0##*/} ${1:-}" in
  "entrypoint.sh " | "entrypoint.sh -"* | "entrypoint.sh "*.properties) ;;
  entrypoint.sh*) exec "$@" ;;
esac
exec /opt/klamm/bin/python -P -m klamm_tools.container "$0" "$@"
