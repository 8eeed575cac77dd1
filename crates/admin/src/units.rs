//! Reads the sizes that operators type.

/// A number and, maybe, one of RabbitMQ's units: `kb`, `mb`, `gb`, `tb` are powers of 1000; `kib`, `k` and so on of
/// 1024.
pub fn parse_bytes(text: &str) -> Option<i64> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let unit = unit.to_ascii_lowercase();
    let (base, power): (i64, u32) = match unit.as_str() {
        "" | "b" => (1, 1),
        "kb" => (1000, 1),
        "mb" => (1000, 2),
        "gb" => (1000, 3),
        "tb" => (1000, 4),
        "k" | "kib" => (1024, 1),
        "m" | "mib" => (1024, 2),
        "g" | "gib" => (1024, 3),
        "t" | "tib" => (1024, 4),
        _ => return None,
    };
    number.parse::<i64>().ok()?.checked_mul(base.checked_pow(power)?)
}
