//! Attacks on the peer port by unauthenticated clients, with false identities and with stolen
//! member keys. None may stop a member or be accepted by the others.

mod attacker;
mod changes;
mod impostor;
mod introductions;
mod keys;
mod messages;
mod snapshots;
mod strangers;
