//! Configuration repositories: directories, overlays, excluded keys and reviewed revisions.

use super::values::Store;
use balsa_harness::failure::Outcome;
use balsa_harness::random::Random;
use std::collections::BTreeMap;

/// Runs a script in which `fails TEXT ARGUMENT…` expects an error with that text. Returns its output and its
/// messages.
async fn scenario(script: &str) -> Outcome<(String, String)> {
    let prelude = r#"fails() { if said=$($balsa "${@:2}" 2>&1) || [[ $said != *"$1"* ]]; then echo "$*: $said" >&2; exit 1; fi; }"#;
    Store::start(&[]).await?.sh(&format!("{prelude}\n{script}"), "").await
}

#[tokio::test]
async fn a_tree_comes_back_byte_for_byte_or_a_message_names_the_entry() -> Outcome<()> {
    let script = r#"mkdir -p in/{.git,a/b,hollow}; touch in/.git/HEAD in/empty; printf '\xff\0' >in/a/b/binary
        printf '\xef\xbb\xbf{"a": 1}\r\n' >in/.dot.json; ln -s a in/alias; printf '"x"' >'in/a/%2F ?é'
        $balsa apply t/ in >&2; $balsa sync t/ out/ --once --mode 640
        diff -r -x .git -x .balsa -x hollow in out; $balsa diff t/ --file out; ls -dlL out/a out/empty | cut -c1-10
        touch secret; ln -s ../secret in/leak; fails leak apply t/ in; $balsa diff t/ --file in --exclude leak
        rm in/leak; mkfifo in/pipe; fails pipe apply t/ in; rm in/pipe; ln -s . in/loop; fails loop apply t/ in"#;
    let (modes, said) = scenario(script).await?;
    assert_eq!(modes, "drwxr-x---\n-rw-r-----\n");
    assert!(["`.git`", "`hollow`", "`alias`"].iter().all(|name| said.contains(name)), "{said}");
    Ok(())
}

#[tokio::test]
async fn no_key_leaves_the_directory_or_replaces_a_foreign_file() -> Outcome<()> {
    let script = r#"$balsa put t/sub/own 1 >&2; $balsa sync t/ out/ --once; echo mine | tee out/top >out/sub/inner
        for name in ../escape sub/../../escape /escape .balsa/current top sub/inner sub; do
          $balsa put t/$name 2 >&2; fails $name sync t/ out --once; $balsa delete t/$name >&2
        done
        cat out/top out/sub/*; find . -name escape"#;
    assert_eq!(scenario(script).await?.0, "mine\nmine\n1");
    Ok(())
}

#[tokio::test]
async fn a_directory_has_the_last_accepted_keys_and_all_foreign_files() -> Outcome<()> {
    let (store, mut random) = (Store::start(&[]).await?, Random::new(98));
    let (mut synced, mut foreign) = (BTreeMap::new(), BTreeMap::new());
    for round in 0..40 {
        let names =
            ["a", "b", "c/d", "c/e/f", "g/h"].into_iter().filter(|name| *name == "a" || random.chance(500));
        let keys: BTreeMap<_, _> = names.map(|name| (name.to_owned(), round)).collect();
        store.save(serde_json::to_vec(&keys).unwrap())?;
        let check = *random.pick(&["true", "true", "true", "false", "kill -9 $PPID"]);
        let flag = *random.pick(&["--check", "--check-in-place"]);
        // The second run changes nothing, but cleans up after a kill.
        let sync = format!(
            r#"$balsa import t/ file --prune
            $balsa sync t/ out/ --once {flag} ": \$1; $1" ||
                {{ [ "$1" != true ] && ! $balsa sync t/ out/ --once --check 'false "$1"'; }}"#
        );
        store.sh(&sync, check).await?;
        if check == "true" {
            synced = keys;
        }
        if let Some(beside) = synced.keys().find(|_| random.chance(150)) {
            store.sh(&format!("echo {round} >new; mv new out/{beside}.local"), "").await?;
            foreign.insert(format!("{beside}.local"), round);
        }
        if let Some((name, value)) = synced.iter_mut().find(|_| random.chance(150)) {
            *value += 100;
            store.sh(&format!("echo {value} >new; mv new out/{name}"), "").await?;
        }
        let list = "cd out; [ $(ls -d .balsa/version-* | wc -l) = 1 ]
            find -L . -name .balsa -prune -o ! -type d -exec grep -H . {} + | cut -c3-";
        let (found, _) = store.sh(list, "").await?;
        let found = found
            .lines()
            .filter_map(|line| line.split_once(':'))
            .map(|(name, value)| (name.to_owned(), value.parse().unwrap()));
        assert_eq!(
            BTreeMap::from_iter(found),
            BTreeMap::from_iter(synced.clone().into_iter().chain(foreign.clone()))
        );
    }
    Ok(())
}

#[tokio::test]
async fn a_second_prefix_replaces_the_files_only_on_request() -> Outcome<()> {
    let script = r#"{ $balsa put s/a 1; $balsa put t/a 2; $balsa put t/b 3; } >&2; $balsa sync s/ out/ --once
        fails 'prefix `s/`' sync t/ out/ --once; fails --switch-prefix sync none/ out/ --allow-empty --once
        fails check sync t/ out/ --once --switch-prefix --check-in-place false; $balsa sync s/ out/ --once; cat out/*
        $balsa sync t/ out/ --once --switch-prefix; fails 'prefix `t/`' sync s/ out/ --once; cat out/*"#;
    assert_eq!(scenario(script).await?.0, "123");
    Ok(())
}

#[tokio::test]
async fn a_directory_of_0_5_0_loses_its_outdated_version_and_gets_an_owner() -> Outcome<()> {
    let script = r#"for n in 1 2; do
          home=out/.balsa/version-$n; mkdir -p $home/files; printf $n >$home/files/a.yml; echo '["a.yml"]' >$home/written.json
        done
        ln -s version-2/files out/.balsa/current; ln -s .balsa/current/a.yml out/; printf 3 >out/.balsa/version-1/files/local.yml
        { $balsa put s/a.yml 2; $balsa put t/b 1; } >&2
        fails --switch-prefix sync t/ out/ --once; $balsa sync s/ out/ --once; fails 'prefix `s/`' sync t/ out/ --once
        find out -name '*.yml' -exec cat {} +; find out -name '*.saved' -exec cat {} +"#;
    assert_eq!(scenario(script).await?.0, "223");
    Ok(())
}

#[tokio::test]
async fn the_first_update_of_a_directory_of_0_5_0_names_the_files_that_it_removes() -> Outcome<()> {
    let script = r#"{ $balsa put s/a 1; $balsa put s/b 1; $balsa put t/a 2; } >&2
        $balsa sync s/ out/ --once; rm out/.balsa/prefix; $balsa sync t/ out/ --once"#;
    let (_, said) = scenario(script).await?;
    assert!(said.contains("warning: `b`: removing this file"), "{said}");
    Ok(())
}

#[tokio::test]
async fn a_copy_without_links_is_synced_as_advised() -> Outcome<()> {
    let script = r#"$balsa put s/a 1 >&2; $balsa sync s/ out/ --once; cp -RL out copy
        fails 'delete `.balsa`' sync s/ copy/ --once; rm -r copy/.balsa; $balsa sync s/ copy/ --once; cat copy/a"#;
    assert_eq!(scenario(script).await?.0, "1");
    Ok(())
}

#[tokio::test]
async fn identical_files_are_adopted_with_their_permissions() -> Outcome<()> {
    let script = r#"mkdir -p out/d; printf 1 | tee out/{a,gone} >out/d/b; chmod 600 out/a; chmod 700 out/d
        $balsa apply t/ out >&2; printf L >out/d/local; $balsa sync t/ out/ --once
        { $balsa put t/a 2; $balsa put t/d/b 3; $balsa delete t/gone; } >&2; $balsa sync t/ out/ --once
        ls -dlL out/* | cut -c1-10; cat out/a out/d/*"#;
    assert_eq!(scenario(script).await?.0, "-rw-------\ndrwx------\n23L");
    Ok(())
}

#[tokio::test]
async fn a_local_change_stops_no_other_file() -> Outcome<()> {
    let script = r#"for name in edited removed linked d/own; do $balsa put t/$name 1; done >&2; $balsa sync t/ out/ --once
        rm out/{edited,removed,linked}; printf L | tee out/{edited,top} >out/d/inner; ln -s top out/linked
        for name in edited removed linked top d/own d/inner; do $balsa put t/$name 2; done >&2
        fails '`d/inner`, `linked`, `top`' sync t/ out/ --once -- touch reloaded; [ -e reloaded ]
        cat out/{edited,removed,d/own,linked,top,d/inner,.balsa/edited.saved}
        rm out/{linked,top,d/inner}; $balsa sync t/ out/ --once; cat out/{linked,top,d/inner}"#;
    assert_eq!(scenario(script).await?.0, "222LLLL222");
    Ok(())
}

#[tokio::test]
async fn overlays_are_merged_in_order_and_excluded_keys_are_left_alone() -> Outcome<()> {
    let script = r#"echo 'db: {port: 1, host: a, tags: [1, 2], old: 1}' >base.yaml
        echo '{"db": {"tags": [3], "old": null, "host": "b"}, "secrets/x": 1}' >prod.json; printf '[db]\nport = 2' >site.toml
        $balsa put s/secrets/x hunter2 >&2; $balsa put s/a.key hunter2 >&2
        $balsa apply s/ base.yaml prod.json site.toml --exclude s/secrets/ --exclude '*.key' --exclude typo >&2
        $balsa get s/db; $balsa get s/secrets/x; $balsa get s/a.key; fails empty apply s/ base.yaml --exclude ''"#;
    let (values, said) = scenario(script).await?;
    assert_eq!(values, "{\"port\":2,\"host\":\"b\",\"tags\":[3]}\n\"hunter2\"\n\"hunter2\"\n");
    assert!(!said.contains("hunter2") && said.contains("`typo`"), "{said}");
    Ok(())
}

#[tokio::test]
async fn an_excluded_field_is_neither_lost_nor_shown() -> Outcome<()> {
    let script = r#"echo 'db: {host: a, password: hunter2, users: [{pin: 1}]}' >all.yaml; echo 'db: {host: b}' >app.yaml
        sed s/hunter2/default/ all.yaml >default.yaml; sed 's/host: a/host: c/' all.yaml >moved.yaml
        $balsa import s/ all.yaml; $balsa import flat/ all.yaml --flatten; $balsa import t/ app.yaml

        for pattern in db/password s/db/password db.password .db.password '*.password' '*password' 'db/users/*/pin'; do
          for command in apply 'apply --flatten' import; do fails 'would be lost' $command s/ app.yaml --exclude "$pattern"; done
          for sides in 's/ --file app.yaml' 's/ t/' 't/ s/'; do $balsa diff $sides --exclude "$pattern" || [ $? = 1 ]; done
        done
        fails 'would be lost' apply s/ default.yaml --exclude db/password
        fails "add --exclude 'db/password'" apply flat/ default.yaml --flatten --exclude db.password

        $balsa apply s/ moved.yaml --exclude db/password; $balsa -o json apply t/ all.yaml --exclude db/password
        $balsa diff s/ --file moved.yaml"#;
    let (printed, said) = scenario(script).await?;
    assert!(!printed.contains("hunter2") && !said.contains("hunter2"), "{printed}{said}");
    Ok(())
}

#[tokio::test]
async fn an_empty_overlay_is_rejected_only_if_stored_values_are_lost() -> Outcome<()> {
    let script = r#"echo 'db: {host: a}' >app.yaml; echo 'db: {password: hunter2}' >secret.yaml; touch blank.yaml
        echo 'db: {host: a, password: default}' >default.yaml; echo 'db: {host: b}' >moved.yaml; echo '# none' >none.yaml

        for target in 's/ --format yaml' 'flat/ --format yaml --flatten'; do
          store() { $balsa apply $target app.yaml secret.yaml --hide-values; }
          true | $balsa apply $target app.yaml -; $balsa apply $target moved.yaml blank.yaml; store

          true | fails empty-overlay apply $target app.yaml -
          fails empty-overlay apply $target default.yaml <(echo)
          fails empty-overlay apply $target default.yaml <(echo null)
          fails empty-overlay apply $target default.yaml <(echo ---)
          fails empty-overlay apply $target app.yaml blank.yaml
          for base in '' '--file app.yaml' '--file default.yaml'; do
            $balsa diff $target $base --file blank.yaml || [ $? = 1 ]
          done
          $balsa apply $target default.yaml blank.yaml; store

          $balsa apply $target app.yaml none.yaml --hide-values; store
          $balsa apply $target app.yaml blank.yaml --hide-values --allow empty-overlay
        done"#;
    let (printed, said) = scenario(script).await?;
    assert!(!printed.contains("hunter2") && !said.contains("hunter2"), "{printed}{said}");
    Ok(())
}

#[tokio::test]
async fn a_pattern_or_prefix_that_covers_less_than_it_seems_gets_a_warning() -> Outcome<()> {
    let script = r#"mkdir -p in/prod; touch in/a in/.env in/prod/.env
        $balsa apply s/ in --exclude .env; $balsa apply t/ in --exclude .env --exclude '*/.env'
        $balsa range 's/*'; $balsa delete-prefix 's/*'; fails 'no wildcard' apply 's/*' in"#;
    let (_, said) = scenario(script).await?;
    assert!(said.contains("`s/prod/.env`: not excluded") && !said.contains("t/prod"), "{said}");
    assert_eq!(said.matches("no wildcard").count(), 2, "{said}");
    Ok(())
}

#[tokio::test]
async fn reading_a_folder_as_a_key_suggests_a_listing() -> Outcome<()> {
    let script = r#"$balsa put app/a 1; fails "balsa ls 'app/'" get app/; fails "ls 'app/' --at 1" get -r app/ --at 1"#;
    scenario(script).await.map(drop)
}

#[tokio::test]
async fn only_the_reviewed_keys_are_replaced() -> Outcome<()> {
    let script = r#"review() { reviewed=$($balsa diff s/ --file f.env --exclude own 2>&1 | grep -o -- '--if-revision.*' || true); [ "$reviewed" ]; }
        echo A=1 >f.env; review; $balsa put s/own 1; $balsa put other 1; $balsa apply s/ f.env --exclude own $reviewed
        for change in 'put s/B 1' 'put s/B 2' 'delete s/B'; do
          echo A=2 >f.env; review; $balsa $change; fails 's/B` has changed' apply s/ f.env --exclude own $reviewed
        done
        fails 'only at revision' apply s/ f.env --if-revision 99"#;
    scenario(script).await.map(drop)
}

#[tokio::test]
async fn a_file_keeps_its_order_and_an_unfinished_one_is_named() -> Outcome<()> {
    let script = r#"echo 'r: {b: 1, a: 2}' >f.yaml; printf '[r]\na = 2\nb = 1' >f.toml
        for format in yaml toml yaml; do $balsa apply s/ f.$format >&2; $balsa export s/ --format $format | tr -dc ab; done
        $balsa apply flat/ f.yaml --flatten >&2; echo '{"r": [{"x": 1, "x": 2}]}' | $balsa apply s/ - >&2
        printf '<<<<<<< HEAD\na=1\n=======\na=2\n>>>>>>> main\n' | tee f.properties >f.json
        fails 'merge conflict' apply s/ f.properties; fails 'merge conflict' apply s/ f.json --hide-values
        printf 'r: ENC[AES256_GCM,data:x]\nsops: {}' >f.yaml; fails SOPS apply s/ f.yaml"#;
    let (orders, said) = scenario(script).await?;
    assert_eq!(orders, "baabba");
    assert!(said.contains("loses its order") && said.contains("`r/x`: set more than once"), "{said}");
    Ok(())
}

#[tokio::test]
async fn an_update_keeps_concurrent_changes_of_others_and_leaves_no_readable_copy() -> Outcome<()> {
    let script = r#"$balsa put t/d/key 1 >&2; $balsa sync t/ out/ --once --mode 644; mkdir out/d/cache; touch out/d/gone
        fails check sync t/ out/ --once --mode 600 --check 'touch "$1/log"; false'
        $balsa sync t/ out/ --once --mode 600 --check 'touch "$1/log" out/d/new; rm out/d/gone'
        ls out/d/; find out -name log -o -name key -perm -004"#;
    assert_eq!(scenario(script).await?.0, "cache\nkey\nnew\n");
    Ok(())
}

#[tokio::test]
async fn no_spelling_or_link_reveals_an_excluded_key() -> Outcome<()> {
    let script = r#"mkdir -p in/own; echo 1 >in/a; $balsa apply s/ in; $balsa apply t/ in; $balsa put 's/users[0]/x.key' hunter2
        for pattern in '**.key' '**/x.key' 'users**' 'users[0]/*' 'users???'; do
          $balsa diff s/ --file in --exclude "$pattern"; $balsa diff s/ t/ --exclude "$pattern"
        done
        ln -s own in/link; fails 'excluded file' apply t/ in --exclude own"#;
    scenario(script).await.map(drop)
}

#[tokio::test]
async fn an_encrypted_file_is_rejected_only_if_it_replaces_unencrypted_values() -> Outcome<()> {
    let script = r#"echo '{db: {a: "ENC[AES256_GCM,data:1]", b: ""}, sops: {modified: 1, pgp: key}}' >first.yaml
        echo '{db: {a: "ENC[AES256_GCM,data:2]", b: "ENC[AES256_GCM,data:3]", c: "ENC[AES256_GCM,data:4]"}, sops: {modified: 2}}' >second.yaml
        for file in first second; do $balsa apply whole/ $file.yaml; $balsa apply flat/ $file.yaml --flatten; done >&2
        $balsa get -r flat/db/b

        $balsa put flat/db/a plain >&2; fails 'allow encrypted' apply flat/ second.yaml --flatten
        $balsa put other/old 'ENC[AES256_GCM,data:0]' >&2
        $balsa put other/db/a plain >&2; fails 'allow encrypted' apply other/ second.yaml --allow mass-delete"#;
    let (value, said) = scenario(script).await?;
    assert_eq!(value.trim(), "ENC[AES256_GCM,data:3]");
    assert!(said.contains("are stored encrypted"), "{said}");
    Ok(())
}
