//! libFuzzer for the target `backup`.
#![no_main]

holdfast_fuzz::program!("backup");
