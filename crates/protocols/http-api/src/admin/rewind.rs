//! `/v1/rewind`: replaces the database with an earlier state from the continuous backup.

use crate::request::Call;
use crate::response::{ApiError, Response, json};
use crate::router::Router;
use jiff::Timestamp;
use serde_json::{Map, Value, json};
use sqlrep_service::{RewindOptions, RewindTarget};
use std::time::Duration;

pub(crate) async fn handle(
    router: &Router,
    call: &Call<'_>,
    body: &[u8],
) -> Result<Response, ApiError> {
    let options = parse(body, router.members_timeout(call)).ok_or_else(|| {
        let text = "invalid body: expected {\"timestamp\": \"2026-01-31T12:00:00Z\"} or \
                    {\"txid\": \"00000000000000a1\"}, and optionally dry_run and force";
        ApiError::BadRequest(text.to_owned())
    })?;
    if call.params.has("dry_run") || call.params.has("force") {
        let text = "dry_run and force are keys of the body, not parameters";
        return Err(ApiError::BadRequest(text.to_owned()));
    }
    router.redirect(call).await?;
    let rewound = router.selected(call).await?.admin.rewind(options).await?;
    let time = Timestamp::from_millisecond(rewound.unix_ms).ok();
    let mut result = json!({
        // A client with a token for one database needn't name it.
        "database": call.database,
        "txid": format!("{:016x}", rewound.txid),
        "timestamp": time.filter(|_| rewound.txid > 0).map(|time| format!("{time:.3}")),
    });
    if let Some((index, txid)) = rewound.replaced {
        result["raft_index"] = index.0.into();
        result["replaced_txid"] = format!("{txid:016x}").into();
    }
    if let Some(warning) = rewound.warning {
        result["warnings"] = json!([warning]);
    }
    Ok(json(result.to_string().into_bytes(), call.pretty()))
}

/// Parses the body. An unknown key is an error, because it may be a misspelled `dry_run`.
fn parse(body: &[u8], wait_max: Duration) -> Option<RewindOptions> {
    let mut fields: Map<String, Value> = serde_json::from_slice(body).ok()?;
    let target = match (fields.remove("timestamp"), fields.remove("txid")) {
        (Some(time), None) => {
            RewindTarget::Before(time.as_str()?.parse::<Timestamp>().ok()?.as_millisecond())
        }
        (None, Some(txid)) => {
            let digits = txid.as_str().filter(|digits| digits.len() == 16)?;
            RewindTarget::Txid(u64::from_str_radix(digits, 16).ok()?)
        }
        _ => return None,
    };
    let mut flag = |name: &str| fields.remove(name).map_or(Some(false), |it| it.as_bool());
    let (dry_run, force) = (flag("dry_run")?, flag("force")?);
    fields.is_empty().then_some(RewindOptions {
        target,
        dry_run,
        force,
        wait_max,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_body_with_one_target_and_known_keys_is_accepted() {
        let parse = |body: &str| parse(body.as_bytes(), Duration::ZERO);
        let plan = parse(r#"{"timestamp": "1970-01-01T00:00:02Z", "dry_run": true}"#).unwrap();
        assert!(plan.target == RewindTarget::Before(2000) && plan.dry_run && !plan.force);
        let forced = parse(r#"{"txid": "00000000000000a1", "force": true}"#).unwrap();
        assert!(forced.target == RewindTarget::Txid(0xa1) && !forced.dry_run && forced.force);
        for body in [
            "",
            "{}",
            r#"{"txid": "161"}"#,
            r#"{"timestamp": "noon"}"#,
            r#"{"txid": "00000000000000a1", "timestamp": "1970-01-01T00:00:02Z"}"#,
            r#"{"txid": "00000000000000a1", "dryrun": true}"#,
            r#"{"txid": "00000000000000a1", "dry_run": "true"}"#,
        ] {
            assert_eq!(parse(body), None, "{body}");
        }
    }
}
