//! Only the crate `platform` knows the operating system.

use super::{crates, modules};

const OF_LINUX: [&str; 9] = [
    "target_os",
    "os::linux",
    "\"/proc",
    "\"/sys/",
    "epoll",
    "fallocate",
    "fadvise",
    "rustix::thread",
    "set_tcp_user_timeout",
];

#[test]
fn calls_of_linux_are_in_one_crate() {
    let mut using = Vec::new();
    for (name, folder) in crates() {
        let sources = modules(&folder.join("src"));
        if sources.values().any(|text| OF_LINUX.iter().any(|call| text.contains(call))) {
            using.push(name);
        }
    }
    assert_eq!(using, ["platform", "testkit"], "the crates that name one of {OF_LINUX:?}");
}
