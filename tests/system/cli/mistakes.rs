//! A likely mistake fails before it changes anything, and an overwrite keeps a key's type and lifetime.

use super::supervisor::PRELUDE;
use super::values::Store;
use balsa_harness::failure::Outcome;

/// Runs a script that can write through the etcd API with `etcd_put KEY VALUE`, and returns its output.
async fn run(script: &str) -> Outcome<String> {
    let store = Store::start(&[]).await?;
    let etcd = r#"encoded() { printf %s "$1" | base64; }
        etcd_put() { curl -fs --noproxy '*' "$etcd/v3/kv/put" -d "{\"key\":\"$(encoded "$1")\",\"value\":\"$(encoded "$2")\"}" >&2; }
        put() { $balsa put "$@" >&2; }"#;
    Ok(store.sh(&format!("{PRELUDE}\netcd={}\n{etcd}\n{script}", store.etcd_address()?), "").await?.0)
}

#[tokio::test]
async fn a_mistake_changes_nothing() -> Outcome<()> {
    let script = r#"export BALSA_CONTEXTS_FILE=contexts.json
        $balsa context add default --endpoints $BALSA_ENDPOINTS >&2; $balsa context use default >&2
        put tenants/1/a 1; put tenants/10/a 1; echo '{"a": 1}' >a.json
        printf 'a: ENC[AES256_GCM,data:x]\nsops: {}\n' >sops.yaml
        while read -r line; do
            if eval "$line" >&2 </dev/null; then echo "passed: $line"; fi
        done <<'END'
$balsa delete-prefix tenants/1
$balsa delete 'tenants/*/a'
$balsa import '' a.json --prune
$balsa import new/ sops.yaml
$balsa import new/ -
$balsa role put r --allow shop=read
$balsa role put r --allow shop/=read --member nobody:alice
$balsa put password -
echo | $balsa put password -
$balsa delete tenants/
$balsa delete tenants/1/a tenants/
$balsa range tenants/ --start 1/a
$balsa put version 1.10
$balsa put key @a.json
$balsa exec tenants/1/ --kill-after 1s -- true
$balsa undo --revision 1 --prefix other/
BALSA_ENDPOINTS= $balsa put a 1
BALSA_EXPECTED_CLUSTER= $balsa put a 1
env -u BALSA_ENDPOINTS BALSA_ENDPOINT=$BALSA_ENDPOINTS $balsa put a 1
END
        $balsa put last 1; $balsa role list | grep -c '^r' || true"#;
    assert_eq!(run(script).await?, "revision 3\n0\n");
    Ok(())
}

#[tokio::test]
async fn an_overwrite_keeps_the_type_of_its_key() -> Outcome<()> {
    let script = r#"put s/closed true; etcd_put s/closed false; $balsa get s/closed
        etcd_put s/closed maybe; $balsa get s/closed -r
        put pin 1234 --text; etcd_put pin 5678; $balsa -o json get pin | grep -c '"5678"'
        etcd_put s/color red; put s/color blue; $balsa get s/color --raw; echo
        put s/version 1.9.1; put s/version 1.10; $balsa get s/version
        put s/version 1.10 --json; $balsa get s/version
        printf 'color=green\nversion=2\n' | $balsa import s/ - >&2; $balsa get s/color --raw; $balsa get s/version
        echo secret | put s/password -; $balsa get s/password"#;
    assert_eq!(run(script).await?, "false\nmaybe\n1\nblue\n\"1.10\"\n1.10\ngreen2\n\"secret\"\n");
    Ok(())
}

#[tokio::test]
async fn no_copy_and_no_reset_makes_a_key_permanent() -> Outcome<()> {
    let script = r#"put s/setting 1; put s/instance 1 --ttl 10m
        for file in copy.json copy.jsonl copy.env; do
            $balsa export s/ $file; $balsa import $file/ $file >&2; $balsa range $file/ --keys
        done
        put hits 0; $balsa increment hits --ttl 200ms; await '! $balsa get hits >&2'"#;
    assert_eq!(run(script).await?, "copy.json/setting\ncopy.jsonl/setting\ncopy.env/setting\n1\n");
    Ok(())
}

#[tokio::test]
async fn a_prefix_with_a_start_gives_the_next_page() -> Outcome<()> {
    let script = r#"for key in a s/1 s/2 s/3 t; do put $key 1; done
        $balsa range s/ --start s/2 --keys; $balsa range s/ --start s/4 --keys; $balsa range s/ --end s/2 --keys"#;
    assert_eq!(run(script).await?, "s/2\ns/3\ns/1\n");
    Ok(())
}

#[tokio::test]
async fn a_bad_key_among_several_to_delete_gets_its_own_error() -> Outcome<()> {
    let script = r#"put a 1; put b 1
        ! $balsa delete a "$(printf %09999d 0)" b >said 2>&1; grep -o key_too_long said; $balsa range --start a --keys"#;
    assert_eq!(run(script).await?, "key_too_long\nb\n");
    Ok(())
}
