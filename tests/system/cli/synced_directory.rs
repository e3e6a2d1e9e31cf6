//! `balsa sync` into a directory, beside the files of other programs.

use super::repository::scenario;
use super::values::Store;
use balsa_harness::failure::Outcome;
use balsa_harness::random::Random;
use std::collections::BTreeMap;

#[tokio::test]
async fn no_key_leaves_the_directory_or_replaces_a_foreign_file() -> Outcome<()> {
    let script = r#"$balsa put t/sub/own 1 >&2; $balsa sync t/ out/ --once; echo mine | tee out/top >out/sub/inner
        for name in ../escape sub/../../escape /escape .balsa/current ..balsa/current sub/..balsa-next top sub/inner sub; do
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
        // `x` is a file in some rounds, and a folder in others.
        let changing = *random.pick(&["x", "x/y", "x/y/z"]);
        let names = ["a", "b", "c/d", "c/e/f", "g/h", changing];
        let names = names.into_iter().filter(|name| *name == "a" || random.chance(600));
        let keys: BTreeMap<_, _> = names.map(|name| (name.to_owned(), round)).collect();
        store.save(serde_json::to_vec(&keys).unwrap())?;
        let check = *random.pick(&["true", "true", "true", "false", "kill -9 $PPID"]);
        let flag = *random.pick(&["--check", "--check-in-place"]);
        // The second run changes nothing, but cleans up after a kill.
        let sync = format!(
            r#"$balsa import t/ file --prune --allow mass-delete
            $balsa sync t/ out/ --once {flag} ": \$1; $1" ||
                {{ [ "$1" != true ] && ! $balsa sync t/ out/ --once --check 'false "$1"'; }}"#
        );
        store.sh(&sync, check).await?;
        if check == "true" {
            synced = keys;
        }
        if let Some(beside) = synced.keys().find(|name| !name.starts_with('x') && random.chance(150)) {
            store.sh(&format!("echo {round} >new; mv new out/{beside}.local"), "").await?;
            foreign.insert(format!("{beside}.local"), round);
        }
        if let Some((name, value)) = synced.iter_mut().find(|_| random.chance(150)) {
            *value += 100;
            store.sh(&format!("echo {value} >new; mv new out/{name}"), "").await?;
        }
        let list = "cd out; [ $(ls -d ..balsa/version-* | wc -l) = 1 ]; [ -z \"$(find . -name ..balsa -prune -o -type d -empty -print)\" ]
            find -L . -name ..balsa -prune -o ! -type d -exec grep -H . {} + | cut -c3-";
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
async fn a_second_prefix_takes_over_only_on_request() -> Outcome<()> {
    let script = r#"{ $balsa put s/a 1; $balsa put s/c 4; $balsa put t/a 2; $balsa put t/b 3; } >&2; $balsa sync s/ out/ --once
        fails 'prefix `s/`' sync t/ out/ --once; fails --switch-prefix sync none/ out/ --allow-empty --once
        fails check sync t/ out/ --once --switch-prefix --check-in-place false; $balsa sync s/ out/ --once; cat out/*
        $balsa sync t/ out/ --once --switch-prefix; fails 'prefix `t/`' sync s/ out/ --once; cat out/*
        $balsa put s/b 5 >&2; fails --switch-prefix sync s/ out/ --once"#;
    assert_eq!(scenario(script).await?.0, "1423");
    Ok(())
}

#[tokio::test]
async fn a_directory_with_an_unsupported_layout_is_rejected_and_left_alone() -> Outcome<()> {
    let script = r#"mkdir -p out/.balsa/version-1/files/d; ln -s version-1/files out/.balsa/current
        ln -s .balsa/current/d out/; printf L >out/d/dump; $balsa put s/d/b 1 >&2
        fails 'sync into a new directory' sync s/ out/ --once; ls -A out | wc -l | tr -d ' '; cat out/d/*"#;
    assert_eq!(scenario(script).await?.0, "2\nL");
    Ok(())
}

#[tokio::test]
async fn only_an_unused_folder_that_sync_has_created_goes_with_its_last_key() -> Outcome<()> {
    let script = r#"mkdir -p out/foreign; for name in stays foreign/a used/a unused/deep/a; do $balsa put t/$name 1; done >&2
        $balsa sync t/ out/ --once; out=$PWD/out; cd out/used
        for name in foreign/ used/ unused/; do $balsa delete-prefix t/$name; done >&2
        $balsa sync t/ $out --once; touch new; cd $out; find * | sort | xargs"#;
    assert_eq!(scenario(script).await?.0, "foreign stays used used/new\n");
    Ok(())
}

#[tokio::test]
async fn the_mode_applies_only_to_the_folders_that_sync_has_created() -> Outcome<()> {
    let script = r#"mkdir -pm 777 out/foreign; { $balsa put t/foreign/a 1; $balsa put t/own/a 1; } >&2
        for mode in 600 640; do $balsa sync t/ out/ --once --mode $mode; ls -dl out/* | cut -c1-10; done"#;
    assert_eq!(scenario(script).await?.0, "drwxrwxrwx\ndrwx------\ndrwxrwxrwx\ndrwxr-x---\n");
    Ok(())
}

#[tokio::test]
async fn a_linked_folder_is_not_followed() -> Outcome<()> {
    let script = r#"mkdir out elsewhere; ln -s ../elsewhere out/d; printf 1 >elsewhere/a
        { $balsa put t/d/a 1; $balsa put t/d/b 1; } >&2; fails '`d`' sync t/ out/ --once; ls -F elsewhere"#;
    assert_eq!(scenario(script).await?.0, "a\n");
    Ok(())
}

#[tokio::test]
async fn a_copy_without_links_is_synced_as_advised() -> Outcome<()> {
    let script = r#"$balsa put s/a 1 >&2; $balsa sync s/ out/ --once; cp -RL out copy
        fails 'delete `..balsa`' sync s/ copy/ --once; rm -r copy/..balsa; $balsa sync s/ copy/ --once; cat copy/a"#;
    assert_eq!(scenario(script).await?.0, "1");
    Ok(())
}

#[tokio::test]
async fn identical_files_are_adopted_with_their_permissions() -> Outcome<()> {
    let script = r#"mkdir -p out/d; printf 1 | tee out/{a,gone} >out/d/b; chmod 600 out/a; chmod 700 out/d
        $balsa apply t/ out >&2; printf L >out/d/local; $balsa sync t/ out/ --once
        { $balsa put t/a 2; $balsa put t/d/b 3; $balsa delete t/gone; } >&2; $balsa sync t/ out/ --once
        ls -dlL out/* out/..balsa/current/d | cut -c1-10 | sort -r; cat out/a out/d/*"#;
    assert_eq!(scenario(script).await?.0, "drwx------\ndrwx------\n-rw-------\n23L");
    Ok(())
}

#[tokio::test]
async fn a_local_change_stops_no_other_file() -> Outcome<()> {
    let script = r#"for name in edited removed linked d/own; do $balsa put t/$name 1; done >&2; $balsa sync t/ out/ --once
        rm out/{edited,removed,linked}; printf L | tee out/{edited,top} >out/d/inner; ln -s top out/linked
        for name in edited removed linked top d/own d/inner; do $balsa put t/$name 2; done >&2
        fails '`d/inner`, `linked`, `top`' sync t/ out/ --once -- touch reloaded; [ -e reloaded ]
        cat out/{edited,removed,d/own,linked,top,d/inner,..balsa/saved/edited.saved}
        rm out/{linked,top,d/inner}; $balsa sync t/ out/ --once; cat out/{linked,top,d/inner}"#;
    assert_eq!(scenario(script).await?.0, "222LLLL222");
    Ok(())
}

#[tokio::test]
async fn a_private_folder_also_protects_its_files_in_the_state_directory() -> Outcome<()> {
    let script = r#"mkdir -pm 700 out/before; { $balsa put t/before/a 1; $balsa put t/later/a 1; } >&2
        $balsa sync t/ out/ --once --mode 644; chmod 700 out/later; $balsa sync t/ out/ --once --mode 644
        ls -dl out/..balsa/current/* | cut -c1-10"#;
    assert_eq!(scenario(script).await?.0, "drwx------\n".repeat(2));
    Ok(())
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
async fn a_key_replaces_only_an_own_folder_that_is_unused() -> Outcome<()> {
    let script = r#"mkdir -p out/foreign; for name in used/in/a unused/in/a; do $balsa put t/$name 1; done >&2
        out=$PWD/out; $balsa sync t/ $out --once; cd out/used/in
        { $balsa delete t/used/in/a; $balsa delete t/unused/in/a; for name in used unused foreign; do $balsa put t/$name 2; done; } >&2
        fails '`foreign`, `used/in`' sync t/ $out --once; touch new; cat $out/unused $out/used/in/new"#;
    assert_eq!(scenario(script).await?.0, "2");
    Ok(())
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs setpriv and ACLs")]
async fn the_owner_of_a_private_folder_reads_what_another_user_syncs_into_it() -> Outcome<()> {
    // Only root can act as several users.
    let script = r#"[ $(id -u) = 0 ] || { printf 1; exit; }
        as() { setpriv --reuid $1 --regid $1 --clear-groups "${@:2}"; }
        cd $(mktemp -d); trap "rm -r $PWD" EXIT; cp $balsa .; chmod 777 .; $balsa put t/app/a 1 >&2
        as 1000 mkdir -p out/app; chown 1001:1000 out/app; chmod 770 out/app
        HOME=$PWD XDG_CONFIG_HOME=$PWD as 1000 ./balsa sync t/ out/ --once --mode 644; as 1001 cat out/app/a"#;
    assert_eq!(scenario(script).await?.0, "1");
    Ok(())
}
