//! libFuzzer for the target `http2_differential`.
#![no_main]

holdfast_fuzz::program!("http2_differential");
