//! TLS. RabbitMQ has options for each plugin, and Posthouse one set for all listeners.

use super::Translation;
use super::lines::Entry;
use crate::config::error::ConfigError;

/// The prefixes of RabbitMQ's options; those of AMQP and MQTT first.
pub(super) const SETS: [&str; 4] =
    ["ssl_options", "management.ssl", "management.listener.ssl_opts", "prometheus.ssl"];

/// The cipher suites that are offered, by OpenSSL's names.
const SUITES_OF_1_3: [&str; 3] =
    ["TLS_AES_256_GCM_SHA384", "TLS_AES_128_GCM_SHA256", "TLS_CHACHA20_POLY1305_SHA256"];
const SUITES_OF_1_2: [&str; 6] = [
    "ECDHE-ECDSA-AES256-GCM-SHA384",
    "ECDHE-ECDSA-AES128-GCM-SHA256",
    "ECDHE-ECDSA-CHACHA20-POLY1305",
    "ECDHE-RSA-AES256-GCM-SHA384",
    "ECDHE-RSA-AES128-GCM-SHA256",
    "ECDHE-RSA-CHACHA20-POLY1305",
];

pub(super) fn translate(to: &mut Translation<'_>) -> Result<(), ConfigError> {
    let entries = to.entries;
    let option = |set: &str, name: &str| entries.get(&format!("{set}.{name}"));
    let mut pairs: Vec<(&Entry, &Entry)> = Vec::new();
    for (set, certificate) in SETS.iter().filter_map(|set| Some((set, option(set, "certfile")?))) {
        if pairs.iter().all(|(known, _)| known.value != certificate.value) {
            // Without a file of its own, the key is in that of the certificate.
            pairs.push((certificate, option(set, "keyfile").unwrap_or(certificate)));
        }
    }
    if let Some(&(certificate, key)) = pairs.first() {
        to.set_list(
            "tls.certfile",
            pairs.iter().map(|pair| pair.0.value.clone()).collect(),
            Some(certificate),
        );
        to.set_list("tls.keyfile", pairs.iter().map(|pair| pair.1.value.clone()).collect(), Some(key));
    }
    let authorities = SETS.iter().find_map(|set| option(set, "cacertfile"));
    authorities.inspect(|entry| to.set("tls.cacertfile", &entry.value, Some(entry)));
    for set in &SETS[1..] {
        let Some(verify) = option(set, "verify").filter(|verify| verify.value == "verify_peer") else {
            continue;
        };
        let is_shared =
            |name| option(set, name).is_none_or(|own| entries.is(&format!("{}.{name}", SETS[0]), &own.value));
        let requires = entries.is(&format!("{set}.fail_if_no_peer_cert"), "true");
        if requires && !["verify", "fail_if_no_peer_cert", "cacertfile"].into_iter().all(is_shared) {
            return Err(
                verify.refusal("all listeners check certificates alike; give ssl_options the same values")
            );
        }
    }
    versions_and_suites(to)
}

fn versions_and_suites(to: &mut Translation<'_>) -> Result<(), ConfigError> {
    let lists = |name| SETS.map(|set| to.entries.below(&format!("{set}.{name}")));
    let (versions, suites) = (lists("versions"), lists("ciphers"));
    let has = |list: &[&Entry], value: &str| list.iter().any(|entry| entry.value == value);
    let without_1_2 = versions.iter().find(|list| !list.is_empty() && !has(list, "tlsv1.2"));
    without_1_2.inspect(|list| to.set("tls.versions", "tlsv1.3", list.first().copied()));
    for older in versions.iter().flatten().filter(|entry| !matches!(&*entry.value, "tlsv1.2" | "tlsv1.3")) {
        to.warn(older, "versions before TLS 1.2 are not spoken");
    }
    // Who allows TLS 1.2 alone lists no suites of 1.3, which is at least as safe.
    let wants_1_3 = versions.iter().all(|list| list.is_empty() || has(list, "tlsv1.3"));
    let offered = SUITES_OF_1_3.iter().filter(|_| wants_1_3);
    let offered = offered.chain(SUITES_OF_1_2.iter().filter(|_| without_1_2.is_none()));
    for list in suites.iter().filter(|list| !list.is_empty()) {
        if let Some(suite) = offered.clone().find(|suite| !has(list, suite)) {
            return Err(
                list[0].refusal(&format!("cipher suites cannot be chosen, and {suite} is not in the list"))
            );
        }
    }
    Ok(())
}
