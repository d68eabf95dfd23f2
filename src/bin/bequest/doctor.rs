//! `bequest doctor`: prints the findings about an ensemble and its groups.

use std::process::ExitCode;

use anyhow::Result;
use bequest::monitor::{self, Diagnosis, Finding, Severity};
use serde_json::{json, Value};

use crate::logging::print;
use crate::options::{Doctor, Inspect};

const HAS_WARNINGS: u8 = 3;
const SEVERITIES: [Severity; 4] = [Severity::Error, Severity::Warning, Severity::Unchecked, Severity::Ok];

pub(crate) async fn doctor(options: Doctor) -> Result<ExitCode> {
    let Doctor { inspect: Inspect { cluster, group, format }, strict, store_read_bytes } = options;
    let store_read_bytes = store_read_bytes.unwrap_or(monitor::STORE_READ_BYTES);
    let diagnosis = monitor::doctor_with_read_limit(&cluster.zk, group.as_deref(), store_read_bytes).await?;
    if format.json {
        print(&to_json(&diagnosis).to_string());
    } else {
        diagnosis.findings.iter().for_each(|finding| print(&text(finding)));
        let counts = SEVERITIES.map(|severity| format!("{}={}", severity.as_str(), diagnosis.count(severity)));
        print(&format!("\nsummary: {}", counts.join(" ")));
    }
    Ok(match (diagnosis.count(Severity::Error), diagnosis.count(Severity::Warning)) {
        (1.., _) => ExitCode::FAILURE,
        (0, 1..) if strict => HAS_WARNINGS.into(),
        (0, _) => ExitCode::SUCCESS,
    })
}

fn text(Finding { severity, check, server, group, message, remedy, .. }: &Finding) -> String {
    let group = group.as_ref().map(|name| format!(" group={name}")).unwrap_or_default();
    let server = server.as_ref().map(|name| format!(" server={name}")).unwrap_or_default();
    let remedy = remedy.as_ref().map(|remedy| format!("\n{:9} remedy: {remedy}", "")).unwrap_or_default();
    format!("{:9} {check}{group}{server}: {message}{remedy}", severity.as_str())
}

fn to_json(diagnosis: &Diagnosis) -> Value {
    let findings =
        diagnosis.findings.iter().map(|Finding { severity, check, server, group, message, remedy, .. }| {
            json!({
                "severity": severity.as_str(),
                "check": check,
                "server": server,
                "group": group,
                "message": message,
                "remedy": remedy,
            })
        });
    let counts = SEVERITIES.map(|severity| (severity.as_str(), diagnosis.count(severity)));
    json!({ "findings": findings.collect::<Value>(), "summary": Value::from_iter(counts) })
}
