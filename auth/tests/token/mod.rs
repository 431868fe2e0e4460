//! Tokens: valid ones, and the forgeries that must be refused (docs/SECURITY_CASES.md, "Ours").

mod attacks;
mod external;
mod flag;
mod forge;
mod keys;
mod random;
