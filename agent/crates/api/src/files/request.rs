//! The paths, parameters and preconditions of requests for shared files.

use axum::body::Body;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, header};
use basic_agent_release::files::{Draft, Precondition};
use basic_agent_types::access::Role;
use basic_agent_types::files::{Audience, FILE_MAX, FileFormat, FileId, InvalidFileId};
use serde::Deserialize;
use utoipa::IntoParams;

use crate::caller::Caller;
use crate::extract::{Named, collect};
use crate::problem::Problem;

/// The file that a request names, in the caller's tenant.
pub(super) struct File(pub(super) FileId);

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct FilePath {
    namespace: String,
    name: String,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct ListQuery {
    pub(super) namespace: Option<String>,
    /// `next` of the previous page.
    pub(super) after: Option<String>,
    /// Files per page, at most 1000.
    pub(super) limit: Option<usize>,
    /// Also lists the deleted files, which still have their history.
    #[serde(default)]
    pub(super) deleted: bool,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct DiffQuery {
    /// By default the current version or, without `to`, the previous one.
    pub(super) from: Option<String>,
    /// By default the current version.
    pub(super) to: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct EditQuery {
    /// The author.
    pub(super) by: Option<String>,
    pub(super) message: Option<String>,
    /// The version that the change is based on, like `If-Match`.
    pub(super) base: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct PublishQuery {
    /// By default that of the current version, the extension or the content type.
    #[param(inline)]
    format: Option<FileFormat>,
    /// Encrypt and mask this and later versions.
    secret: Option<bool>,
    /// A JSON Schema in the same namespace, for this and later versions; empty for none.
    schema: Option<String>,
    /// Gray release to these nodes, separated by commas.
    nodes: Option<String>,
    /// Gray release to nodes with these labels, such as `zone=a,tier=web`.
    labels: Option<String>,
    /// Gray release to this percentage of the nodes.
    percent: Option<u8>,
    /// The version that the edit is based on, like `If-Match`; 0 for a new file.
    pub(super) base: Option<String>,
    /// The author.
    pub(super) by: Option<String>,
    pub(super) message: Option<String>,
}

impl<S: Send + Sync> FromRequestParts<S> for File {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let caller = Caller::from_request_parts(parts, state).await?;
        let Named(FilePath { namespace, name }) = Named::from_request_parts(parts, state).await?;
        let id = FileId::new(caller.tenant().as_str(), &namespace, &name)?;
        if !parts.method.is_safe() {
            require_write(&caller, &id)?;
        }
        Ok(Self(id))
    }
}

/// Changing a file and revealing it need the same role. The namespace `agent` holds the agents' own settings.
pub(super) fn require_write(caller: &Caller, id: &FileId) -> Result<(), Problem> {
    if let ["default", "agent", _] = id.parts() {
        return caller.require_verified_admin(&format!("changing or revealing {id}"));
    }
    (caller.role() >= Role::Write).then_some(()).ok_or_else(|| {
        Problem::new(
            StatusCode::FORBIDDEN,
            format!("changing or revealing {id} needs the write role"),
        )
    })
}

impl PublishQuery {
    pub(super) async fn draft(&self, headers: &HeaderMap, body: Body) -> Result<Draft, Problem> {
        let media_type = headers
            .get(header::CONTENT_TYPE)
            .and_then(|value| value.to_str().ok()?.split(';').next());
        Ok(Draft {
            content: collect(body, FILE_MAX).await?,
            format: self.format,
            format_hint: media_type.map(str::trim).and_then(FileFormat::guess),
            secret: self.secret,
            schema: self.schema.clone(),
        })
    }

    pub(super) fn audience(&self) -> Result<Audience, Problem> {
        Audience::parse(self.nodes.as_deref(), self.labels.as_deref(), self.percent)
            .ok_or_else(|| Problem::bad_request("labels must be NAME=VALUE, separated by commas"))
    }
}

pub(super) fn precondition(
    base: Option<String>,
    headers: &HeaderMap,
) -> Result<Precondition, Problem> {
    let mut expected = tags(headers, header::IF_MATCH);
    expected.extend(base);
    match (&expected[..], &tags(headers, header::IF_NONE_MATCH)[..]) {
        ([], []) => Ok(Precondition::Any),
        ([], [tag]) if tag == "*" => Ok(Precondition::Absent),
        ([tag], []) if tag == "0" => Ok(Precondition::Absent),
        (_, []) => Ok(Precondition::Current(expected)),
        _ => Err(Problem::bad_request(
            "an edit takes either If-Match or If-None-Match: *",
        )),
    }
}

/// The entity tags in a header, without quotation marks.
pub(super) fn tags(headers: &HeaderMap, name: header::HeaderName) -> Vec<String> {
    let tags = headers
        .get_all(name)
        .into_iter()
        .flat_map(|value| value.to_str().unwrap_or_default().split(','));
    tags.map(|tag| {
        tag.trim()
            .trim_start_matches("W/")
            .trim_matches('"')
            .to_owned()
    })
    .collect()
}

impl From<InvalidFileId> for Problem {
    fn from(error: InvalidFileId) -> Self {
        Self::bad_request(error.to_string())
    }
}
