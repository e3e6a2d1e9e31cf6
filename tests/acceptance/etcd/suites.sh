# shellcheck shell=bash
# How each suite of tests/run etcd-suites is fetched, built and run. Each function runs in a shell of its own, which ends at the
# first error, and prints a line for each test. `here` is this folder, `work` takes all that is downloaded or built, and ETCD starts a node.

suite_common() { etcd_tests common .; }

# Taken: the tests of keys, leases, locks, watches and the list of members, and those by curl. Not tried: the others, which are about running
# etcd (its files, flags, logs, metrics, proxies, upgrades, changes of members and leaders) or need failpoints in its code.
suite_e2e() {
  etcd_tests e2e '^Test(CtlV3(Put|Get|Del|Lease|Lock|Elect|Watch|MemberList|MakeMirror|Dial)|Curl|WatchDelay|StartWatcher)'
}

suite_auth() {
  with_cluster_key
  etcd_tests common 'Auth|User|Role' -bin-dir "$work/auth"
  PATH=$work/auth:$PATH etcd_tests e2e '^Test(CtlV3|CurlV3).*Auth' -bin-dir "$work/auth"
}

# Writes wrappers for tests that expect a cluster to be open until `auth enable`. Their nodes have a cluster key, and start
# with anonymous access.
with_cluster_key() {
  local key=$work/auth/cluster.key etcdctl=$work/bin/etcdctl token
  rm -rf auth
  mkdir auth
  if [ -n "${REAL_ETCD:-}" ]; then ln -s "$ETCD" "$etcdctl" auth && return; fi
  (umask 077 && "$BALSA_NODE" new-key >"$key")
  printf '#!/usr/bin/env bash\nBALSA_CLUSTER_KEY=%q exec %q "$@"\n' "$key" "$ETCD" >auth/etcd
  token=$("$BALSA_NODE" admin-token --cluster-key "$key")
  printf '#!/usr/bin/env bash\nETCDCTL=%q ADMIN_TOKEN=%q exec %q "$@"\n' "$etcdctl" "$token" "$here/etcdctl" >auth/etcdctl
  # The tests of the JSON gateway create users and roles too, and never enable authentication.
  cat >auth/curl <<END
#!/usr/bin/env bash
[[ "\$*" != */v3/auth/* ]] || set -- -H 'Authorization: $token' "\$@"
exec '$(command -v curl)' "\$@"
END
  chmod +x auth/etcd* auth/curl
}

suite_kubernetes-etcd3() { kubernetes_tests etcd3; }

suite_kubernetes-cacher() { kubernetes_tests cacher; }

# The API server runs in a network namespace with only loopback.
suite_kube-apiserver() {
  go -C "$here/kube-apiserver" build -o "$work/bin/" k8s.io/kubernetes/cmd/kube-apiserver
  unshare --net --pid --fork sh -c 'ip link set lo up && exec python3 "$@"' sh "$here/kube-apiserver/lists.py" "$work"
}

suite_etcd3gw() {
  install_python
  start_nodes 1
  TOOZ_TEST_ETCD_PORT=${ETCD_URLS##*:} TOOZ_TEST_HTTP_URL=$ETCD_URLS python_tests --pyargs etcd3gw.tests
}

suite_python-etcd3() {
  install_python
  build_etcdctl
  [ -f etcd3-0.12.0.tar.gz ] || python/bin/pip --quiet download --no-deps --no-binary etcd3 etcd3==0.12.0
  tar xf etcd3-0.12.0.tar.gz
  cd etcd3-0.12.0
  cp "$here/python/conftest.py" .
  start_nodes 3
  PATH=$work/bin:$PATH python_tests tests -k "not ($(left_out | sed 's/|/ or /g'))"
}

suite_go() {
  go -C "$here/go" test -c -vet=off -o "$work/client.test" ./client
  start_nodes 3
  go_tests client
}

# jetcd's own tests need Docker.
suite_java() {
  install_java
  start_nodes 3
  timeout --foreground 3m java -XX:TieredStopAtLevel=1 -cp "$(<classpath)" "$here/java/Calls.java"
}

suite_node() {
  install_node
  cd node
  start_nodes 3
  timeout --foreground 3m node --test-force-exit --test-reporter tap calls.mjs
}

suite_logins() {
  build_etcdctl
  go -C "$here/go" build -o "$work/bin/" ./holder
  go -C "$here/go" build -o "$work/bin/real-etcd" go.etcd.io/etcd/server/v3
  install_java
  install_node
  install_python
  python/bin/pip --quiet --disable-pip-version-check install --no-deps etcd3==0.12.0
  python3 -B "$here/logins.py" bin/real-etcd bin/etcdctl "$BALSA_NODE" go=bin/holder 'node=node node/holder.mjs' \
    "java=java -XX:TieredStopAtLevel=1 -cp $(<classpath) $here/java/Holder.java" "python=python/bin/python $here/python/holder.py"
}

etcd_tests() { # PACKAGE PATTERN ARGUMENTS...
  local package=go.etcd.io/etcd/tests/v3/$1
  build_etcdctl
  go -C "$here/go" test -c -vet=off -tags e2e -o "$work/$1.test" "$package"
  cd "$(go -C "$here/go" list -f '{{.Dir}}' "$package")"
  go_tests "$1" -bin-dir "$work/bin" -test.run "$2" "${@:3}"
}

kubernetes_tests() { # PACKAGE
  local module=k8s.io/apiserver@v0.37.2
  go mod download $module
  rm -rf apiserver
  cp -r --no-preserve=mode "$(go env GOMODCACHE)/$module" apiserver
  cp "$here/testserver.go" apiserver/pkg/storage/etcd3/testserver/test_server.go
  cd "apiserver/pkg/storage/$1"
  go test -c -vet=off -o "$work/$1.test"
  go_tests "$1"
}

go_tests() { # NAME ARGUMENTS...
  "$work/$1.test" -test.v -test.timeout 10m -test.skip "$(left_out)" "${@:2}"
}

python_tests() { timeout --foreground 10m "$work/python/bin/python" -m pytest -q -rpfEs -p no:cacheprovider "$@"; }

build_etcdctl() { go -C "$here/go" build -o "$work/bin/" go.etcd.io/etcd/etcdctl/v3; }

install_java() {
  [ classpath -nt "$here/java/pom.xml" ] || mvn --batch-mode --quiet --file "$here/java/pom.xml" \
    org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath -Dmdep.outputFile="$work/classpath" -Dmdep.regenerateFile
}

install_node() {
  cp -r "$here/node" .
  npm --prefix node install --prefer-offline --ignore-scripts --no-audit --no-fund
}

install_python() {
  [ -x python/bin/pip ] || python3 -m venv python
  python/bin/pip --quiet --disable-pip-version-check install -r "$here/python/requirements.txt"
}

# The patterns of the present suite in left-out.txt, joined by `|`.
left_out() { awk -v suite="$suite" '$1 == suite { print $2 }' "$here/left-out.txt" | paste -sd'|'; }

# Starts a new cluster that runs until the suite ends, and names it in ETCD_URLS and ETCD_PIDS.
start_nodes() { # COUNT
  local i urls=() founders=()
  for ((i = 0; i < $1; i++)); do
    urls+=("http://127.0.0.1:$((23790 + 5 * i))") founders+=("node$i=http://127.0.0.1:$((23791 + 5 * i))")
  done
  data=$(mktemp -d) pids=()
  trap 'kill -KILL "${pids[@]}" || true; wait "${pids[@]}" 2>/dev/null || true; rm -rf "$data"' EXIT
  for i in "${!urls[@]}"; do
    "$ETCD" --name "node$i" --data-dir "$data/$i" --listen-client-urls "${urls[i]}" --advertise-client-urls "${urls[i]}" \
      --listen-peer-urls "${founders[i]#*=}" --initial-advertise-peer-urls "${founders[i]#*=}" \
      --initial-cluster "$(IFS=,; echo "${founders[*]}")" >"$work/$suite-node$i.log" 2>&1 &
    pids+=($!)
  done
  local deadline=$((SECONDS + 60))
  for i in "${!urls[@]}"; do
    until curl -sf --max-time 5 -o /dev/null "${urls[i]}/health"; do
      kill -0 "${pids[i]}" && ((SECONDS < deadline)) || { echo "node $i does not get ready: see $suite-node$i.log"; return 1; }
      sleep 0.1
    done
  done
  ETCD_URLS=$(IFS=,; echo "${urls[*]}")
  export ETCD_URLS ETCD_PIDS=${pids[*]}
}
