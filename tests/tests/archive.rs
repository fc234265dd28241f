//! Topics whose older records are only in the archive.

pub(crate) mod rig;
