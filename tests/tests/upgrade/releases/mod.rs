//! What each release has written and offered still works. The folders in `../fixtures` have it, so no old binary is needed.

mod fixture;
mod interface;
mod migration;
mod record;
mod sample;
mod scripts;
mod stored;

pub(super) use stored::cluster_of_version_6;
