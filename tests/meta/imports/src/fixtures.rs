//! Tests of the import checker itself, on small example crates.

use std::fs;

use crate::graph::Graph;

fn graph(files: &[(&str, &str)]) -> Graph {
    let directory = tempfile::tempdir().unwrap();
    for (name, source) in files {
        let path = directory.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, source).unwrap();
    }
    Graph::load(&directory.path().join("lib.rs"))
}

fn cycles(files: &[(&str, &str)]) -> Vec<String> {
    let graph = graph(files);
    let names = |cycle: Vec<String>| cycle.join(" ");
    graph.cycles().iter().map(|cycle| names(cycle.iter().map(|module| module.join("::")).collect())).collect()
}

/// Returns the cycles of a crate in which `a` uses `b`, and `b` has the given source.
fn cycles_with(b: &str) -> Vec<String> {
    cycles(&[
        ("lib.rs", "mod a; mod b; pub use a::A as Renamed; pub use a::*; pub struct Root;"),
        ("a.rs", "use crate::b::B; pub struct A; pub fn f() {}"),
        ("b.rs", &format!("pub struct B; {b}")),
    ])
}

#[test]
fn every_form_of_reference_closes_a_cycle() {
    for b in [
        "use crate::a::A;",
        "use super::a::{self};",
        "use crate::{Root, a::{f, A}};",
        "use crate::Renamed;",
        "use crate::f;",
        "use super::*; fn g(_: Renamed) {}",
        "fn g() { self::super::a::f() }",
        "fn g() { use crate::a::f; }",
        "fn g() { println!(\"{:?}\", crate::a::f()) }",
        "mod inner { use super::super::a::A; }",
        "impl Clone for crate::a::A {}",
        "#[cfg(not(test))] use crate::a::A;",
    ] {
        assert_eq!(cycles_with(b), ["a b"], "{b}");
    }
}

#[test]
fn test_code_comments_parents_and_split_impls_are_allowed() {
    for b in [
        "#[cfg(test)] mod tests { use crate::a::A; }",
        "#[cfg(test)] mod file_that_is_not_read;",
        "impl B { #[cfg(test)] fn g(_: crate::a::A) {} }",
        "/// See [`crate::a::A`].\nfn g() {}",
        "use crate::Root;",
        "use other_crate::a::A;",
        "use crate::a::A; impl A {}",
    ] {
        assert_eq!(cycles_with(b), [""; 0], "{b}");
    }
}

#[test]
fn a_split_impl_does_not_excuse_a_third_module() {
    let files = [
        ("lib.rs", "mod a; mod b; mod c;"),
        ("a.rs", "use crate::b::B; pub struct A;"),
        ("b.rs", "use crate::c::C; pub struct B; impl crate::a::A {}"),
        ("c.rs", "use crate::a::A; pub struct C;"),
    ];
    assert_eq!(cycles(&files), ["a b c"]);
}

#[test]
fn the_impl_blocks_of_a_type_may_be_in_a_directory() {
    let with = |y: &str| {
        cycles(&[
            ("lib.rs", "mod a; mod b { mod x; mod y; }"),
            ("a.rs", "use crate::b::x::X; pub struct A;"),
            ("b/x.rs", "pub struct X; impl crate::a::A {}"),
            ("b/y.rs", y),
        ])
    };
    assert_eq!(with("impl crate::a::A {}"), [""; 0]);
    assert_eq!(with("use crate::a::A;"), ["a b"]);
}

#[test]
fn cycles_between_and_within_directories_are_found() {
    let files = [
        ("lib.rs", "mod a; mod b;"),
        ("a/mod.rs", "mod x; mod y; pub use y::Y;"),
        ("a/x.rs", "use crate::b::p::P;"),
        ("a/y.rs", "pub struct Y;"),
        ("b.rs", "pub mod p; mod q; mod r; use r::R;"),
        ("b/p.rs", "pub struct P;"),
        ("b/q.rs", "use crate::a::Y; use super::R; pub struct Q;"),
        ("b/r.rs", "use super::q::Q; pub struct R;"),
    ];
    assert_eq!(cycles(&files), ["a b", "b::q b::r"]);
}

#[test]
fn a_reference_to_a_later_module_is_found() {
    let source =
        "mod a { use crate::c::C; pub struct A; } mod b { use crate::a::A; } mod c { pub struct C; }";
    assert_eq!(graph(&[("lib.rs", source)]).references_to_later_modules(), ["a uses c::C"]);
}
