//! Tokens: valid ones, and the forgeries that must be refused (docs/internals/security-cases.md,
//! "Ours").

mod attacks;
mod external;
mod flag;
mod forge;
mod keys;
mod random;
