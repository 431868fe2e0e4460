//! Tests of users, roles and permissions through the client API.

#[cfg(feature = "all")]
mod access_apply;
#[cfg(feature = "all")]
mod access_file;
#[cfg(feature = "all")]
mod built_in_roles;
#[cfg(feature = "all")]
mod can_i;
#[cfg(feature = "all")]
mod etcdctl;
#[cfg(feature = "all")]
mod identity;
#[cfg(feature = "all")]
mod leases;
#[cfg(feature = "all")]
mod login;
#[cfg(feature = "all")]
mod management;
mod permissions;
#[cfg(feature = "all")]
mod races;
#[cfg(feature = "all")]
mod records;
mod revocation;
#[cfg(feature = "all")]
mod rpc_table;
#[cfg(feature = "all")]
mod rpcs;
#[cfg(feature = "all")]
mod switch;
#[cfg(feature = "all")]
mod token_lives;
#[cfg(feature = "all")]
mod tokens;
#[cfg(feature = "all")]
mod txn;
#[cfg(feature = "all")]
mod watch;
