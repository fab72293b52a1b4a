//! The table of routes: which permission each one needs, and the OpenAPI description of them all.
//!
//! Each module has the handlers for one subject, apart from `observe.rs`, which records all requests. A new handler goes
//! into the `routes` function of its module, and a new module into the table in [`guarded_routes`].

mod admin;
mod backup;
mod cluster;
mod commands;
mod compare;
mod cursors;
mod dashboard;
mod health;
mod log;
mod observe;
mod queries;
mod sql;

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{any, get};
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use hyper::body::Body as _;
use serde_json::Value;
use utoipa::OpenApi as _;
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{Content, OpenApi, Ref, ResponseBuilder};
use utoipa_axum::router::OpenApiRouter;

use self::observe::{Administrative, observe};
use crate::server::access::tokens::end_when_revoked;
use crate::server::access::{Credentials, Peer, Right};
use crate::server::api::Api;
use crate::server::node::{Shared, starting};
use crate::server::protocol::{
    JSON, PROBLEM_JSON, count_response, events, proposal_id, receive, wants_events,
};
use crate::wire::{Code, Problem};

const NO_COMMANDS: &str = "this server accepts no commands: use the program's own routes. To accept commands, a program \
                           with a state machine needs `Api::of`, and must not call `without_commands`";
const NO_LOG: &str =
    "this server does not show its log, because the program has called `Api::without_log`";

/// Some routes with their descriptions.
type Routes = OpenApiRouter<Arc<Shared>>;

#[derive(utoipa::OpenApi)]
#[openapi(
    info(
        title = "raft-actor",
        description = "A replicated log. Every node takes every request. Each error says whether the request had an \
                       effect. For a single command with a proposal id, that also covers your earlier attempts. Errors \
                       have the format of RFC 9457. After a 504 for a change of the members or the leader, look at \
                       `/v1/cluster` before you repeat it. Ignore fields and codes that you do not know."
    ),
    components(schemas(Problem))
)]
struct Description;

/// The purpose of a group of routes, which determines the limits that apply to it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Group {
    Clients,
    /// These routes and the metrics also answer at the limit of connections, when operators need them most.
    Operators,
    Metrics,
    /// The program's own routes.
    Own,
}

/// Returns all routes. `api` is `None` while no node is attached.
pub(super) fn router(shared: &Arc<Shared>, api: Option<&mut Api>) -> Router {
    let mut router = guarded_routes(shared, api);
    if let Some(cors) = shared.access.cors() {
        router = router.layer(cors);
    }
    router.layer(from_fn_with_state(Arc::clone(shared), observe))
}

fn guarded_routes(shared: &Arc<Shared>, api: Option<&mut Api>) -> Router {
    let guard = |right, group| from_fn_with_state((Arc::clone(shared), right, group), guard);

    let mut all =
        Routes::with_openapi(Description::openapi()).merge(describe(health::routes(), &[]));
    // Until a node is attached, these routes answer that it is starting.
    let has_commands = api.as_ref().is_none_or(|api| api.has_commands);
    let log_right = api.as_ref().map_or(Some(Right::Read), |api| api.log_right);
    let commands_right = has_commands.then_some(Right::Write);

    let mut closed = Router::new();
    for (right, routes, why_closed) in [
        (commands_right, commands::routes(), NO_COMMANDS),
        (log_right, log::routes(), NO_LOG),
    ] {
        if let Some(right) = right {
            all = all.merge(describe(routes, &[right]).route_layer(guard(right, Group::Clients)));
        } else {
            closed = closed.merge(closed_routes(&routes, why_closed));
        }
    }

    for (right, group, routes) in [
        (Right::Read, Group::Clients, queries::routes()),
        (Right::Read, Group::Operators, cluster::routes()),
        (Right::Read, Group::Metrics, health::metrics_routes()),
        (Right::Admin, Group::Operators, cluster::admin_routes()),
        (Right::Admin, Group::Operators, admin::routes()),
        (Right::Admin, Group::Operators, backup::routes()),
        (Right::Admin, Group::Operators, compare::routes()),
        (Right::Admin, Group::Operators, cursors::routes()),
    ] {
        all = all.merge(describe(routes, &[right]).route_layer(guard(right, group)));
    }

    let writes = describe(sql::write_routes(), &[Right::Admin, Right::Write])
        .route_layer(guard(Right::Write, Group::Operators));
    let (sql, sql_description) = describe(sql::query_routes(), &[Right::Admin])
        .merge(writes)
        .route_layer(guard(Right::Admin, Group::Operators))
        .split_for_parts();

    let (router, mut description) = all.split_for_parts();
    if shared.url.is_some() {
        description.merge(sql_description);
    }
    let description = to_json(description);

    let wrong_method =
        async || Problem::new(Code::MethodNotAllowed, "the header Allow lists the methods");
    let not_found = async || Problem::new(Code::NotFound, "/v1/openapi.json lists the routes");
    let dashboard = match &api {
        Some(api) => api.dashboard.as_ref().map(dashboard::routes),
        None => Some(dashboard::routes_while_starting()),
    };
    let mut router = router
        .merge(dashboard.unwrap_or_default())
        .route(
            "/v1/openapi.json",
            get(async move || ([(CONTENT_TYPE, JSON)], description)),
        )
        .method_not_allowed_fallback(wrong_method)
        .with_state(Arc::clone(shared))
        .merge(closed);

    let Some(api) = api else {
        return router.fallback(async || starting());
    };
    for (right, own) in api.routes.drain(..).filter(|(_, own)| own.has_routes()) {
        router = router.merge(own.route_layer(guard(right, Group::Own)));
    }

    // As a fallback, the SQL routes yield to the program's own. An application that merges the router has a fallback of
    // its own.
    let sql = sql
        .method_not_allowed_fallback(wrong_method)
        .fallback(not_found);
    match shared.url {
        Some(_) => router.fallback_service(sql.with_state(Arc::clone(shared))),
        None => router,
    }
}

/// Returns routes with the paths of `routes`, which only say `why` they are closed.
fn closed_routes(routes: &Routes, why: &'static str) -> Router {
    let refuse = async move || Problem::new(Code::NotFound, why);
    let paths = routes.get_openapi().paths.paths.keys();
    paths.fold(Router::new(), |router, path| {
        router.route(path, any(refuse))
    })
}

async fn guard(
    State((shared, right, group)): State<(Arc<Shared>, Right, Group)>,
    request: Request,
    next: Next,
) -> Response {
    let proposal = proposal_id(&request);

    let peer = request.extensions().get::<Peer>();
    let admitted = match group {
        Group::Operators | Group::Metrics => Ok(()),
        _ if peer.is_some_and(|peer| peer.is_over_limit) => Err(Problem::new(
            Code::Busy,
            "the server has too many connections: try again later",
        )),
        _ => shared.check_prepared().await,
    };

    let has_token_file = shared.access.token_file.is_some();
    let revocable = has_token_file.then(|| Credentials::of(&request));
    let mut client = None;
    let authorized = match peer {
        // Monitoring runs as a user of its own, and the metrics contain no data.
        Some(peer) if group != Group::Metrics => peer
            .check_user()
            .inspect_err(|problem| shared.log_refused_user(problem)),
        _ => Ok(()),
    };
    let authorized =
        authorized.and_then(|()| shared.access.authorize(&request, right, &mut client));

    let response = match authorized.and(admitted) {
        Err(problem)
            if wants_events(request.headers()) && request.method() == http::Method::GET =>
        {
            events::refuse(problem)
        }
        Err(problem) => problem.into_response(),
        Ok(()) if group == Group::Own => Box::pin(run_own_route(&shared, request, next))
            .await
            .into_response(),
        Ok(()) => next.run(request).await,
    };

    let is_stream = response.size_hint().exact().is_none();
    let mut response = match (revocable, group) {
        (Some(given), _) if is_stream => end_when_revoked(response, move || {
            shared.access.check_credentials(&given, right, &mut None)
        }),
        (_, Group::Operators | Group::Metrics) => response,
        _ => count_response(&shared.budget, response, right == Right::Read),
    };

    if let Some(id) = proposal
        && let Some(problem) = response.extensions_mut().remove::<Problem>()
    {
        response = problem.of_proposal(id).into_response();
    }

    if let Some(client) = client {
        response.extensions_mut().insert(client);
    }
    if right == Right::Admin {
        response.extensions_mut().insert(Administrative);
    }
    response
}

/// Receives the body first, so that the limits also apply to it.
async fn run_own_route(
    shared: &Arc<Shared>,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let (parts, body) = request.into_parts();
    let (bytes, _counted) = receive(&shared.budget, body).await?;
    Ok(next.run(Request::from_parts(parts, bytes.into())).await)
}

/// Adds the permissions and the errors to the description of each route.
fn describe(mut routes: Routes, rights: &[Right]) -> Routes {
    let right = rights.first();
    let problem = Content::new(Some(Ref::from_schema_name("Problem")));
    let error = ResponseBuilder::new()
        .description("An error")
        .content(PROBLEM_JSON, problem)
        .build();

    for path in routes.get_openapi_mut().paths.paths.values_mut() {
        let operations = [
            &mut path.get,
            &mut path.post,
            &mut path.patch,
            &mut path.delete,
        ];
        for operation in operations.into_iter().flatten() {
            let tag = right.map_or("health".to_owned(), Right::to_string);
            operation.tags = Some(vec![tag]);

            // The empty requirement says that a server can be configured without tokens.
            let token = SecurityRequirement::new("token", rights.iter().map(Right::to_string));
            operation.security = if rights.is_empty() {
                None
            } else {
                Some(vec![token, Default::default()])
            };

            for statuses in ["4XX", "5XX"] {
                operation
                    .responses
                    .responses
                    .insert(statuses.to_owned(), error.clone().into());
            }
        }
    }
    routes
}

fn to_json(mut description: OpenApi) -> Bytes {
    let token = SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer));
    description
        .components
        .get_or_insert_default()
        .add_security_scheme("token", token);
    let mut json = serde_json::to_value(description).unwrap_or_default();

    // Later releases add values and fields. Generated clients fail on unknown values and fields unless the description
    // allows them.
    let schemas = json["components"]["schemas"].as_object_mut();
    for (name, schema) in schemas.into_iter().flatten() {
        let Value::Object(schema) = schema else {
            continue;
        };
        if name != "Effect"
            && let Some(known) = schema.remove("enum")
        {
            schema.insert("x-extensible-enum".to_owned(), known);
        } else if schema.contains_key("properties") {
            schema.entry("additionalProperties").or_insert(true.into());
        }
    }

    // Generators know only signed integers, and 32 signed bits are too few for a `u32`.
    json.to_string()
        .replace(r#""format":"int32""#, r#""format":"int64""#)
        .into()
}
