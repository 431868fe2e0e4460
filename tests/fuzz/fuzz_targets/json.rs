//! libFuzzer for the target `json`.
#![no_main]

holdfast_fuzz::program!("json");
