//! Local files that `ipfs-cluster-ctl` and `ipfs-cluster-service follow` share. Not a stable interface.

pub mod archive_writer;
pub mod archives;
pub mod export;
pub mod input;
pub mod links;
pub mod partial_file;
pub mod pin_list;
pub mod summary;
