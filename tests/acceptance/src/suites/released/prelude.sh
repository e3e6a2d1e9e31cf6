# Sourced before each transcript of tests/released.
unset ${!BALSA_@}
export BALSA_ENDPOINTS=http://127.0.0.1:3000,http://127.0.0.1:3001,http://127.0.0.1:3002 no_proxy='*'

# JSON without what may differ: texts for people, and numbers that only mean something to the cluster.
settled() {
  sed -E 's/"(detail|title|cursor|cluster_id|member_id|raft_term)":"([^"\\]|\\.)*"/"\1":"…"/g; s/"(lease|token|ttl_ms|remaining_ms)":[0-9]+/"\1":0/g'
}

# An answer's body and status, as programs see them.
http() { curl -sS --max-time 10 -w '\n%{http_code}\n' "$@" | settled; }

# The names and values of these headers of an answer.
headers() {
  local names=$1
  shift
  curl -sS --max-time 10 -o /dev/null -D - "$@" | tr -d '\r' | tr '[:upper:]' '[:lower:]' | grep -E "^($names):" | sort
}

# JSON with the kind of each value in its place.
kinds() { python3 "$FACTS" kinds; }

# These lines, among others that a later build may add.
among() { LC_ALL=C sort -u; }

# Runs a command while a cluster of one with these settings serves at port 5000: with SETTINGS... -- COMMAND. Its output stays
# in ./alone.log. If the node ends instead, its exit status counts.
with() {
  local settings=() node status
  while [ "$1" != -- ]; do
    settings+=("$1")
    shift
  done
  shift
  balsa-node serve "${settings[@]}" >alone.log 2>&1 </dev/null &
  node=$!
  until curl -fs --max-time 1 http://127.0.0.1:5000/readyz >/dev/null; do
    kill -0 $node 2>/dev/null || { cat alone.log >&2; wait $node; return; }
    sleep 0.05
  done
  "$@"
  status=$?
  kill $node
  wait $node && return $status
}

# A node that should not start.
serve() { timeout 10 balsa-node serve "$@"; }

# Starts a single-node cluster with these additional settings. It serves clients at port 5000 and etcd's API at port 5001 until the
# transcript ends.
start() {
  balsa-node serve --data node --listen 127.0.0.1:5000 --peer-listen 127.0.0.1:5300 --etcd-listen 127.0.0.1:5001 \
    --initial-peers 0=127.0.0.1:5300 --founding-wait-ms 0 "$@" >node.log 2>&1 </dev/null &
  until curl -fs --max-time 1 http://127.0.0.1:5000/readyz >/dev/null; do
    kill -0 $! 2>/dev/null || { cat node.log >&2; return 1; }
    sleep 0.05
  done
}

# Calls the node that `start` started over TLS, with the token in NAME.token: as NAME BALSA_ARGUMENTS..., https NAME CURL_ARGUMENTS...
as() { BALSA_ENDPOINTS=https://127.0.0.1:5000 BALSA_CA=ca.crt BALSA_TOKEN_FILE=$1.token balsa "${@:2}"; }
https() { http --cacert ca.crt -u ":$(cat "$1.token")" -H 'Content-Type: application/json' "${@:2}"; }

# Calls the JSON gateway of the node that `start` started: etcd PATH BODY.
etcd() { http -d "$2" "http://127.0.0.1:5001/v3/$1"; }

# Keeps only these fields of a JSON object.
fields() { python3 -c 'import json, sys; all = json.load(sys.stdin); print(json.dumps({name: all[name] for name in sys.argv[1:]}))' "$@"; }
