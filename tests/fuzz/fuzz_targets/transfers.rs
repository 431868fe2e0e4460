//! libFuzzer for the target `transfers`.
#![no_main]

holdfast_fuzz::program!("transfers");
