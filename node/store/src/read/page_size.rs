//! The sizes of pages and batches. Model tests shrink them, so that a few keys cross every boundary.

#[cfg(feature = "model")]
thread_local! {
    static LIMIT: std::cell::Cell<usize> = const { std::cell::Cell::new(usize::MAX) };
}

/// Limits every page and batch that this thread reads to a number of items, which must be at least 1.
#[cfg(feature = "model")]
pub fn shrink_pages(items: usize) {
    LIMIT.set(items);
}

/// Returns the number of items in a page or batch of this usual size.
pub(super) fn page_size(usual: usize) -> usize {
    #[cfg(feature = "model")]
    let usual = usual.min(LIMIT.get());
    usual
}
