//! libFuzzer for the target `http2`.
#![no_main]

holdfast_fuzz::program!("http2");
