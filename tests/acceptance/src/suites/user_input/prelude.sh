# Sourced before each transcript of tests/acceptance/user-input and tests/acceptance/cli-output.
unset ${!BALSA_@} VISUAL
export BALSA_ENDPOINTS=http://127.0.0.1:3000

# curl as people call it, but never for long, and never through a proxy.
curl() { command curl -sS --noproxy '*' --max-time 5 "$@"; }

# Prints only the status of an answer.
status() { curl -o /dev/null -w '%{http_code}\n' "$@"; }

# Prints a problem's detail.
detail() { curl "$@" | python3 -c 'import json, sys; print(json.load(sys.stdin)["detail"])'; }

# A cluster of one with these settings, as flags or variables, in place of the usual ones or on top of them: prints `ready`, or
# what the node says when it ends. Its directory is ./alone, its output stays in ./alone.log.
serve() {
  local node tenths
  rm -rf alone
  BALSA_DATA=${BALSA_DATA-alone} BALSA_LISTEN=${BALSA_LISTEN-127.0.0.1:5000} \
    BALSA_PEER_LISTEN=${BALSA_PEER_LISTEN-127.0.0.1:5300} BALSA_FOUNDING_WAIT_MS=${BALSA_FOUNDING_WAIT_MS-0} \
    BALSA_INITIAL_PEERS=${BALSA_INITIAL_PEERS-0=127.0.0.1:5300} balsa-node serve "$@" >alone.log 2>&1 </dev/null &
  node=$!
  for ((tenths = 100; tenths > 0; tenths--)); do
    if ! kill -0 $node 2>/dev/null; then
      cat alone.log
      wait $node
      return
    fi
    if command curl -fs --noproxy '*' --max-time 1 http://127.0.0.1:5000/readyz >/dev/null; then
      echo ready
      break
    fi
    sleep 0.1
  done
  kill $node
  wait $node
}

# Repeats a command until it succeeds, for at most 30 seconds.
eventually() {
  local end=$((SECONDS + 30))
  until "$@" >/dev/null 2>&1; do
    ((SECONDS < end)) || { echo "this never succeeded: $*"; return 1; }
    sleep 0.1
  done
}

# Starts a single node with these flags in the background, and points `balsa` at it until the end of the command.
start_node() {
  rm -rf single
  restart_node "$@"
}

# The same on the data of the previous node.
restart_node() {
  balsa-node serve --data single --listen 127.0.0.1:4000 --peer-listen 127.0.0.1:4300 --initial-peers 0=127.0.0.1:4300 \
    --founding-wait-ms 0 "$@" >single.log 2>&1 </dev/null &
  # shellcheck disable=SC2064
  trap "kill $!; wait" EXIT
  BALSA_ENDPOINTS=http://127.0.0.1:4000
}

# Waits until the output of `balsa status` matches a pattern.
status_shows() { eventually sh -c 'balsa --timeout 1s status 2>&1 | grep -q "$0"' "$1"; }

# What a person sees in a terminal, without colours.
term() { SHELL=$BASH script -qec "$(printf '%q ' "$@")" /dev/null </dev/null | tr -d '\r' | sed 's/\x1b\[[0-9;]*[A-Za-z]//g'; }

# Like start_node, with authentication and etcd's API on port 4001. `balsa` is an administrator.
start_secure_node() {
  [ -f key ] || (umask 077 && balsa-node new-key >key)
  start_node --cluster-key key --etcd-listen 127.0.0.1:4001 "$@"
  BALSA_TOKEN=$(balsa-node admin-token --cluster-key key)
  export BALSA_TOKEN
  eventually balsa role list
}
