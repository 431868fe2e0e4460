//! Programs of others as clients: etcd's Go library, Kubernetes, and the examples of the handbook.

mod examples;
mod go;
mod go_faults;
pub(crate) mod kubernetes;
mod passwords;
