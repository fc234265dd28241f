//! Does nothing. Every debug build selects this example, because cargo then enables the features
//! that the workspace's dev-dependencies ask for, as it does for tests. Without them, a build of
//! `quipu` alone would compile most crates a second time.

fn main() {}
