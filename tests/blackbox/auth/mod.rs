//! Tests of users, roles and permissions through the client API.

mod access_apply;
mod access_file;
mod built_in_roles;
mod can_i;
mod etcdctl;
mod identity;
mod leases;
mod login;
mod management;
mod permissions;
mod races;
mod revocation;
mod rpc_table;
mod rpcs;
mod switch;
mod tokens;
mod txn;
mod watch;
