//! Membership, leadership and readiness: `/nodes`, `/leader`, `/remove`, `/promote`, `/demote` and
//! `/readyz`.

use crate::format::{duration, json as text};
use crate::request::Call;
use crate::response::{
    ApiError, Response, empty, json, plain, set_cluster_header, set_index_header,
};
use crate::router::Router;
use hyper::StatusCode;
use serde_json::Value;
use sqlrep_core::NodeId;
use sqlrep_service::{AdminError, Health, NodeStatus};
use std::collections::BTreeMap;

/// Lists the members as an object keyed by id, or as an array with `ver=2`. Read replicas are
/// included only with `nonvoters`.
pub(crate) async fn nodes(router: &Router, call: &Call<'_>) -> Result<Response, ApiError> {
    let all = router.api.admin.nodes(router.members_timeout(call)).await;
    let nodes: BTreeMap<String, NodeStatus> = all
        .into_iter()
        .filter(|node| node.voter || call.params.has("nonvoters"))
        .map(|node| (node.id.to_string(), node))
        .collect();
    let listed = call.params.get("ver") == Some("2");
    let mut out = if listed {
        b"{\"nodes\":[".to_vec()
    } else {
        b"{".to_vec()
    };
    for (at, (id, node)) in nodes.iter().enumerate() {
        if at > 0 {
            out.push(b',');
        }
        if !listed {
            text::string(&mut out, id);
            out.push(b':');
        }
        self::node(&mut out, node, router.scheme());
    }
    out.extend_from_slice(if listed { &b"]}"[..] } else { &b"}"[..] });
    Ok(json(out, call.pretty()))
}

fn node(out: &mut Vec<u8>, node: &NodeStatus, scheme: &str) {
    let field = |out: &mut Vec<u8>, name: &str, value: &str| {
        out.extend_from_slice(name.as_bytes());
        text::string(out, value);
    };
    field(out, "{\"id\":", &node.id.to_string());
    if let Some(address) = &node.http_address {
        field(out, ",\"api_addr\":", &format!("{scheme}{address}"));
    }
    if !node.raft_address.is_empty() {
        field(out, ",\"addr\":", &node.raft_address);
    }
    let unknown = if node.reachable { "unknown" } else { "" };
    field(
        out,
        ",\"version\":",
        node.version.as_deref().unwrap_or(unknown),
    );
    let flags = format!(
        ",\"voter\":{},\"reachable\":{},\"leader\":{}",
        node.voter, node.reachable, node.leader
    );
    out.extend_from_slice(flags.as_bytes());
    if let Some(took) = node.took.filter(|took| !took.is_zero()) {
        out.extend_from_slice(b",\"time\":");
        text::float(out, took.as_secs_f64());
        field(out, ",\"time_s\":", &duration::text(took));
    }
    if let Some(error) = &node.error {
        field(out, ",\"error\":", error);
    }
    out.push(b'}');
}

/// Handles `GET /leader`, which describes the current leader.
pub(crate) async fn leader(router: &Router, call: &Call<'_>) -> Result<Response, ApiError> {
    let leader = router.api.admin.leader(router.members_timeout(call)).await;
    let mut out = Vec::new();
    node(
        &mut out,
        &leader.ok_or(ApiError::NoLeader)?,
        router.scheme(),
    );
    Ok(json(out, call.pretty()))
}

/// Transfers leadership. The response always reports the outcome, with or without rqlite's `wait`
/// parameter.
pub(crate) async fn step_down(
    router: &Router,
    call: &Call<'_>,
    body: &[u8],
) -> Result<Response, ApiError> {
    // As in rqlite, the body is ignored unless it has exactly this type.
    let named = match call.content_type() {
        b"application/json" if !body.is_empty() => parse_successor(body)?,
        _ => None,
    };
    router.redirect(call).await?;
    let to = named.map(|text| NodeId::from_name(&text).ok_or(text));
    let done = match to.transpose() {
        Ok(to) => {
            router
                .api
                .admin
                .step_down(to, router.members_timeout(call))
                .await
        }
        Err(text) => Err(AdminError::UnknownNode(text)),
    };
    done.map_err(|source| ApiError::Admin {
        call: "stepdown",
        source,
    })?;
    Ok(success(router))
}

/// Parses the body of `POST /leader`. As in rqlite, other fields and any text after the object are
/// ignored, and a missing or empty id lets the leader choose its successor.
fn parse_successor(body: &[u8]) -> Result<Option<String>, ApiError> {
    let invalid =
        || ApiError::BadRequest(r#"invalid JSON body: expected {"id":"NODE"}"#.to_owned());
    let mut values = serde_json::Deserializer::from_slice(body).into_iter();
    let fields: Option<BTreeMap<String, Value>> =
        values.next().and_then(Result::ok).ok_or_else(invalid)?;
    let mut fields = fields.into_iter().flatten();
    match fields.find(|(name, _)| name.eq_ignore_ascii_case("id")) {
        Some((_, Value::String(id))) => Ok(Some(id).filter(|id| !id.is_empty())),
        Some((_, Value::Null)) | None => Ok(None),
        Some(_) => Err(invalid()),
    }
}

/// Removes a member. An invalid node id is treated like a node that is already absent.
pub(crate) async fn remove(
    router: &Router,
    call: &Call<'_>,
    body: &[u8],
) -> Result<Response, ApiError> {
    let text = parse_node_id(body)?;
    router.redirect(call).await?;
    if let Some(node) = NodeId::from_name(&text) {
        let removed = router
            .api
            .admin
            .remove(node, router.members_timeout(call))
            .await;
        removed.map_err(|source| ApiError::Admin {
            call: "remove",
            source,
        })?;
    }
    Ok(success(router))
}

/// Promotes a member to voter, or demotes it to read replica.
pub(crate) async fn set_vote(
    router: &Router,
    call: &Call<'_>,
    body: &[u8],
    votes: bool,
) -> Result<Response, ApiError> {
    let text = parse_node_id(body)?;
    router.redirect(call).await?;
    let done = match NodeId::from_name(&text) {
        Some(node) => {
            let wait_max = router.members_timeout(call);
            router.api.admin.set_vote(node, votes, wait_max).await
        }
        None => Err(AdminError::UnknownNode(text)),
    };
    done.map_err(|source| ApiError::Admin {
        call: if votes { "promote" } else { "demote" },
        source,
    })?;
    Ok(success(router))
}

fn success(router: &Router) -> Response {
    let mut response = empty(StatusCode::OK);
    router.served_by(&mut response, None);
    response
}

/// Parses a body of the form `{"id":"…"}`. Additional fields are rejected.
fn parse_node_id(body: &[u8]) -> Result<String, ApiError> {
    let mut fields: BTreeMap<String, String> =
        serde_json::from_slice(body).map_err(|_| ApiError::BadRequestSilent)?;
    match (fields.len(), fields.remove("id")) {
        (1, Some(id)) => Ok(id),
        _ => Err(ApiError::BadRequestSilent),
    }
}

/// Handles `/readyz`, which reports each readiness check on its own line. The applied index, for
/// use as `min_index`, goes in a header because clients compare the body with rqlite's.
pub(crate) async fn ready(router: &Router, call: &Call<'_>) -> Result<Response, ApiError> {
    let mut lines = vec!["[+]node ok".to_owned()];
    let ready = if call.params.has("noleader") {
        true
    } else {
        let sync = call.params.has("sync");
        let health = router
            .api
            .admin
            .health(sync, router.members_timeout(call))
            .await;
        match append_checks(&health, &mut lines) {
            Ok(()) => true,
            Err(line) => {
                lines.push(line);
                false
            }
        }
    };
    let status = if ready {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    let mut response = plain(status, lines.join("\n"));
    let node = router.api.admin.status();
    if let Some(applied) = node.log.applied {
        set_index_header(&mut response, applied.index.into());
    }
    set_cluster_header(&mut response, node.cluster);
    Ok(response)
}

/// Appends a line for each check that passes. Stops at the first failed check and returns its line
/// as the error.
fn append_checks(health: &Health, lines: &mut Vec<String>) -> Result<(), String> {
    if !health.leader {
        return Err("[+]leader does not exist".to_owned());
    }
    if let Err(cause) = &health.leader_contact {
        return Err(format!("[+]leader not contactable: {cause}"));
    }
    lines.push("[+]leader ok".to_owned());
    if !health.store {
        return Err("[+]store not ready".to_owned());
    }
    lines.push("[+]store ok".to_owned());
    match &health.sync {
        Some(Err(cause)) => return Err(format!("[+]sync {cause}")),
        Some(Ok(())) => lines.push("[+]sync ok".to_owned()),
        None => {}
    }
    if let Err(cause) = &health.database {
        return Err(format!("[+]db not ok: ({cause})"));
    }
    lines.push("[+]db ok".to_owned());
    Ok(())
}
