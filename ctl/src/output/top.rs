//! The output of `top`.

use holdfast_proto::admin::{AccountUsage, TopResponse};

use super::{Format, go_json, table};

/// The columns that only `-w table` shows, because they need an explanation.
const EXPERT_COLUMNS: [&str; 3] = ["weight", "units/s", "streams"];

/// One line of JSON, or two tables.
pub(crate) fn render(format: Format, top: &TopResponse) -> Vec<u8> {
    let mut out = Vec::new();
    if format == Format::Json {
        go_json::object(&mut out, |o| {
            o.number("member_id", top.member_id);
            o.array("tenants", &top.tenants, json);
            o.array("accounts", &top.accounts, json);
        });
        out.push(b'\n');
        return out;
    }
    out.extend(format!("member {:x}\n", top.member_id).bytes());
    let mut columns = Vec::from(values(&AccountUsage::default()).map(|(column, ..)| column));
    columns.retain(|column| format == Format::Table || !EXPERT_COLUMNS.contains(column));
    for (first, list) in [
        (&["tenant"][..], &top.tenants),
        (&["tenant", "account"], &top.accounts),
    ] {
        let rows: Vec<_> = list.iter().map(|usage| row(usage, &columns)).collect();
        // Writing to a vector cannot fail.
        let _ = table::print(&[first, &columns].concat(), &rows, &mut out);
    }
    out
}

/// The numbers of an account, each with its column and its name in JSON.
fn values(usage: &AccountUsage) -> [(&'static str, &'static str, u64); 8] {
    [
        ("weight", "weight", usage.weight),
        (
            "requests/s",
            "requests_per_second",
            usage.requests_per_second,
        ),
        ("units/s", "units_per_second", usage.units_per_second),
        (
            "throttled/s",
            "throttled_per_second",
            usage.throttled_per_second,
        ),
        ("memory", "memory_bytes", usage.memory_bytes),
        ("streams", "streams", usage.streams),
        ("watches", "watches", usage.watches),
        ("leases", "leases", usage.leases),
    ]
}

fn row(usage: &AccountUsage, columns: &[&str]) -> Vec<String> {
    let mut row = vec![usage.tenant.escape_debug().to_string()];
    if !usage.class.is_empty() {
        // Tenants choose the names of their users, which must not control the terminal.
        row.push(
            format!("{} {}", usage.class, usage.name)
                .escape_debug()
                .to_string(),
        );
    }
    let values = values(usage).into_iter();
    let shown = values.filter(|(column, ..)| columns.contains(column));
    row.extend(shown.map(|(column, _, value)| match column {
        "memory" => holdfast_client::status::format::bytes(value as f64),
        _ => value.to_string(),
    }));
    row
}

fn json(usage: &AccountUsage, out: &mut Vec<u8>) {
    go_json::object(out, |o| {
        o.text("tenant", &usage.tenant);
        o.text_unless_empty("class", &usage.class);
        o.text_unless_empty("name", &usage.name);
        for (_, name, value) in values(usage) {
            o.number(name, value);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_units_are_shown_only_with_the_formats_table_and_json() {
        let top = TopResponse {
            tenants: vec![AccountUsage {
                requests_per_second: 345,
                units_per_second: 12_052,
                ..AccountUsage::default()
            }],
            ..TopResponse::default()
        };
        for format in [Format::Simple, Format::Table, Format::Json] {
            let text = String::from_utf8(render(format, &top)).unwrap();
            assert!(text.contains("345"), "{text}");
            assert_eq!(text.contains("12052"), format != Format::Simple, "{text}");
        }
    }
}
