//! Selection and paging of `GET /pins`, `GET /allocations` and the claims of a pin.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use http::{HeaderName, HeaderValue, StatusCode};
use ipfs_cluster_control::cluster::{
    ClusterError,
    selection::{ListPage, ListPosition, PinList},
};
use ipfs_cluster_protocol::{
    api::{
        claim::ClaimInfo,
        selection::{
            CURSOR_HEADER, PAGE_LIMIT_MAX, PageRequest, PinConditions, SelectionError, SizedPin,
        },
        status::{PinTypeFilter, StatusFilter},
    },
    state::query::PinOrder,
};
use serde::Serialize;

use crate::{
    error::ApiError,
    request::ApiRequest,
    response::{self, Response, with_position},
};

/// Parsed parameters of a list.
struct ListRequest {
    list: Arc<PinList>,
    /// Requested page, or `None` for all pins.
    page: Option<PageRequest>,
    details: bool,
    /// Whether the client has asked for the order of the age, which then also applies to a name prefix.
    is_by_age: bool,
}

impl ListRequest {
    fn new(
        request: &ApiRequest,
        types: PinTypeFilter,
        statuses: StatusFilter,
    ) -> Result<Self, ApiError> {
        let query = &request.query;
        for (parameter, unused) in [("cids", ""), ("requests", "false")] {
            if !matches!(query.get(parameter), value if value.is_empty() || value == unused) {
                return Err(ApiError::bad_request(SelectionError::Combined(parameter)));
            }
        }
        let page = PageRequest::from_query(query).map_err(ApiError::bad_request)?;
        let mut conditions = PinConditions::from_query(query).map_err(ApiError::bad_request)?;
        let checked = request.cluster.check_conditions(&conditions);
        checked.map_err(|e| ApiError::new(StatusCode::SERVICE_UNAVAILABLE, e.to_string()))?;
        let (order, is_by_age) = match (&page, query.get("order"), query.get("cid-prefix")) {
            (None, "", "") => (PinOrder::OldestFirst, false),
            (None, ..) => return Err(ApiError::bad_request("order and cid-prefix require limit")),
            (Some(_), "", _) => (PinOrder::NewestFirst, false),
            (Some(_), "newest", _) => (PinOrder::NewestFirst, true),
            (Some(_), "oldest", _) => (PinOrder::OldestFirst, true),
            (Some(_), "name", _) => {
                conditions.name_prefix.get_or_insert_default();
                (PinOrder::NewestFirst, false)
            }
            _ => {
                return Err(ApiError::bad_request(
                    "invalid order: use newest, oldest or name",
                ));
            }
        };
        let list = PinList {
            conditions,
            types,
            statuses,
            local: request.is_local(),
            order,
        };
        let (list, details) = (Arc::new(list), wants_details(request)?);
        Ok(Self {
            list,
            page,
            details,
            is_by_age,
        })
    }

    /// Returns the position at which a page starts.
    fn start(&self, page: &PageRequest) -> Result<ListPosition, ApiError> {
        let position = match self.is_by_age {
            true => self.list.position_by_age(page.position.as_deref()),
            false => self.list.position(page.position.as_deref()),
        };
        position.map_err(ApiError::bad_request)
    }
}

pub(super) fn wants_details(request: &ApiRequest) -> Result<bool, ApiError> {
    let details = request.query.bool("details", false);
    details.map_err(ApiError::bad_request)
}

/// Lists the status of the selected pins.
pub(super) async fn statuses(
    request: &ApiRequest,
    filter: StatusFilter,
) -> Result<Response, ApiError> {
    let asked = ListRequest::new(request, PinTypeFilter::ALL, filter)?;
    let (list, details) = (asked.list.clone(), asked.details);
    let cluster = &request.cluster;
    let Some(page) = &asked.page else {
        let pins = cluster.selected_statuses(list, details);
        return Ok(with_cursor(response::json_lines(pins).await, ""));
    };
    let prefix = request.query.get("cid-prefix");
    if !prefix.is_empty() {
        let found =
            cluster.status_page_by_cid((&list, prefix), details, page.position.clone(), page.limit);
        return Ok(page_response(found.await?, page).await);
    }
    let from = asked.start(page)?;
    let found = cluster.status_list_page(&list, details, from, page.limit);
    Ok(page_response(found.await?, page).await)
}

/// Lists the selected pins.
pub(super) async fn allocations(
    request: &ApiRequest,
    types: PinTypeFilter,
) -> Result<Response, ApiError> {
    if !request.query.get("cid-prefix").is_empty() {
        return Err(ApiError::bad_request("only /pins supports cid-prefix"));
    }
    let asked = ListRequest::new(request, types, StatusFilter::ALL)?;
    let (list, details) = (asked.list.clone(), asked.details);
    let (cluster, show) = (&request.cluster, move |pin| SizedPin::new(&pin, details));
    let Some(page) = &asked.page else {
        let pins = cluster.selected_allocations(list).map_ok(show);
        return Ok(with_cursor(response::json_lines(pins.boxed()).await, ""));
    };
    let from = asked.start(page)?;
    let found = cluster.allocations_page(&list, from, page.limit).await?;
    let found = ListPage {
        items: Vec::from_iter(found.items.into_iter().map(show)),
        next: found.next,
    };
    Ok(page_response(found, page).await)
}

/// Lists the claims on a CID: one page, or all of them.
pub(super) async fn claims(request: ApiRequest) -> Result<Response, ApiError> {
    let (cid, cluster) = (request.cid().await?, request.cluster.clone());
    let page = PageRequest::from_query(&request.query).map_err(ApiError::bad_request)?;
    let position = request.wait_for_consistency().await?;
    let limit = page.as_ref().map_or(PAGE_LIMIT_MAX, |page| page.limit);
    let after = page.as_ref().and_then(|page| page.position.clone());
    let first = cluster.claims(cid, after, limit).await?;
    let next = first.get(limit - 1).map(|last| last.position.clone());
    let (cursor, unlisted) = match page {
        Some(page) => (next.map(|next| page.cursor(&next)), None),
        None => (None, next),
    };
    let further = stream::try_unfold(unlisted, move |after: Option<Vec<u8>>| {
        let cluster = cluster.clone();
        async move {
            if after.is_none() {
                return Ok::<_, ClusterError>(None);
            }
            let claims = cluster.claims(cid, after, limit).await?;
            let next = claims.get(limit - 1).map(|last| last.position.clone());
            Ok(Some((claims, next)))
        }
    });
    let pages = stream::iter([Ok(first)]).chain(further);
    let claims = pages.map_ok(|claims| stream::iter(claims).map(Ok::<_, ClusterError>));
    let claims = claims.try_flatten().map_ok(ClaimInfo::from).boxed();
    let response = response::json_lines(claims).await;
    let response = with_cursor(response, &cursor.unwrap_or_default());
    Ok(with_position(response, position))
}

async fn page_response<T>(found: ListPage<T>, page: &PageRequest) -> Response
where
    T: Serialize + Send + 'static,
{
    let cursor = found.next.map(|next| page.cursor(&next.to_bytes()));
    let items = stream::iter(found.items.into_iter().map(Ok)).boxed();
    with_cursor(
        response::json_lines(items).await,
        &cursor.unwrap_or_default(),
    )
}

fn with_cursor(mut response: Response, cursor: &str) -> Response {
    // A cursor consists of letters, digits, hyphens and underscores.
    if let Ok(value) = HeaderValue::from_str(cursor) {
        let name = HeaderName::from_static(CURSOR_HEADER);
        response.headers_mut().insert(name, value);
    }
    response
}
