//! libFuzzer for the target `client_port`.
#![no_main]

holdfast_fuzz::program!("client_port");
