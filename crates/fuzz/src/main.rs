//! Fuzz targets. Each gives any bytes to related parsers, uses what they accept, and panics if a rule is broken.
//!
//! `crates/fuzz/run` builds this with libFuzzer. An ordinary build gives the files in its arguments to the target that
//! `FUZZ_TARGET` names, which repeats a finding under a debugger.
#![allow(unexpected_cfgs, reason = "`run` sets `fuzzing`")]
#![cfg_attr(fuzzing, no_main)]

mod amqp10;
mod groups;
mod kafka;
mod network;
mod openwire;
mod stomp;
mod stored;
mod stream;
mod text;

use std::sync::LazyLock;

static TARGET: LazyLock<fn(&[u8])> = LazyLock::new(|| match std::env::var("FUZZ_TARGET").as_deref() {
    Ok("amqp") => network::amqp,
    Ok("amqp10") => amqp10::frames_and_messages,
    Ok("mqtt") => network::mqtt,
    Ok("stomp") => stomp::frames,
    Ok("openwire") => openwire::frames_and_messages,
    Ok("kafka") => kafka::requests_and_batches,
    Ok("proxy") => network::proxy,
    Ok("stream") => stream::frames,
    Ok("stored") => stored::records,
    Ok("text") => text::files_and_selectors,
    Ok("pattern") => text::pattern,
    Ok("clients") => groups::clients,
    Ok("links") => groups::links,
    Ok("files") => groups::files,
    _ => panic!(
        "the target is one of amqp, amqp10, mqtt, stomp, stream, kafka, openwire, \
         proxy, stored, text, pattern, clients, links and files"
    ),
});

#[cfg(fuzzing)]
libfuzzer_sys::fuzz_target!(|input: &[u8]| TARGET(input));

#[cfg(not(fuzzing))]
fn main() -> std::io::Result<()> {
    std::env::args_os().skip(1).try_for_each(|path| std::fs::read(path).map(|input| TARGET(&input)))
}

/// Returns what `write` appends to an empty buffer.
fn written(write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(&mut bytes);
    bytes
}
