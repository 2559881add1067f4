//! Requests and responses of the HTTP APIs, shared by server and client.
//!
//! The fields have the order of the JSON keys. The doc comments are the descriptions in the OpenAPI
//! document.

pub mod add;
pub mod announcements;
pub mod backup;
pub mod balance;
pub mod blocks;
pub mod bulk;
pub mod catalog;
pub mod claim;
pub mod content;
pub mod copies;
pub mod deny;
#[doc(hidden)]
pub mod edit;
pub mod error;
pub mod event;
pub mod explain;
pub mod export;
#[doc(hidden)]
pub mod failure;
pub mod folder;
mod former_names;
pub mod frames;
pub mod health;
pub mod hint;
pub mod input;
pub mod json;
pub mod link;
pub mod maintenance;
pub mod name;
pub mod network;
mod origin;
pub mod overview;
pub mod peers;
pub mod pin;
pub mod pinning_service;
pub mod query;
pub mod selection;
pub mod site;
pub mod status;
#[doc(hidden)]
pub mod steps;
#[doc(hidden)]
pub mod tally;
pub mod tenant;
pub mod token;
#[doc(hidden)]
pub mod trash;
#[doc(hidden)]
pub mod upload;
#[doc(hidden)]
pub mod upload_link;
pub mod verify;

pub use ipfs_cluster_core::time_text as time;

#[doc(hidden)]
#[allow(deprecated, reason = "programs for version 0.1.0 use these modules")]
pub use self::former_names::{
    bandwidth, duration, gc, graph, id, metrics, options, pinning, repair, stage,
};
