//! Features that stand on [`Cluster`](crate::cluster::Cluster): websites, IPNS names, denylists and
//! certificates.

pub mod denylists;
pub mod https;
pub mod names;
pub mod sites;
