//! Tests of how the node's allocator is built.

/// Otherwise, it keeps every block of 2 MiB that is partly in use, which doubles an idle node's memory.
#[test]
#[cfg(target_os = "linux")]
fn the_allocator_does_not_expect_huge_pages() {
    assert!(!mimalloc::option_is_enabled(mimalloc::sys::mi_option_allow_thp));
}
