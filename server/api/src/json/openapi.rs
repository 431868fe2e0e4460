//! The description of the gateway in OpenAPI 3.1.

use crate::json::routes::{ROUTES, Route};
use crate::json::schema::{Field, Kind, MessageType, Schema};
use serde_json::{Map, Value, json};
use std::sync::LazyLock;

const DESCRIPTION: &str = "etcd's JSON gateway, and Holdfast's own services. \
    Every path is also served below /v3beta/. Bytes are \
    base64, 64-bit integers are strings, and fields with a zero value are omitted. A stream has \
    one JSON object per line. Each path also accepts a WebSocket upgrade.";

/// The text of `/openapi.json`.
pub fn openapi() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| document().to_string());
    &TEXT
}

fn document() -> Value {
    let schema = Schema::get();
    let paths = ROUTES.iter();
    let paths = paths.map(|(path, route)| (format!("/v3/{path}"), operation(path, route)));
    let messages = schema
        .messages
        .iter()
        .filter(|definition| !definition.is_map_entry);
    let mut schemas: Map<_, _> = messages
        .map(|definition| (definition.name.clone(), object(definition)))
        .collect();
    for definition in &schema.enums {
        let names: Vec<_> = definition.values.iter().map(|(name, _)| name).collect();
        schemas.insert(
            definition.name.clone(),
            json!({"type": "string", "enum": names}),
        );
    }
    let status = json!({"code": {"type": "integer"}, "message": {"type": "string"}});
    schemas.insert(
        "Status".into(),
        json!({"type": "object", "properties": status}),
    );
    json!({
        "openapi": "3.1.0",
        "info": {"title": "Holdfast", "version": "v3", "description": DESCRIPTION},
        "paths": paths.collect::<Map<_, _>>(),
        "security": [{}, {"token": []}, {"certificate": []}],
        "components": {
            "schemas": schemas,
            "securitySchemes": {
                "token": {"type": "http", "scheme": "bearer"},
                "certificate": {"type": "mutualTLS"},
            },
        },
    })
}

fn reference(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

fn operation(path: &str, route: &Route) -> Value {
    let content = |schema| json!({"application/json": {"schema": schema}});
    let (mut success, mut failure) = (reference(&route.response.name), reference("Status"));
    if route.streams_responses {
        let line = json!({"result": success, "error": failure});
        success = json!({"type": "object", "properties": line});
        failure = success.clone();
    }
    json!({"post": {
        "operationId": path.replace(['/', '-'], "_"),
        "summary": route.rpc.row().path.trim_start_matches('/'),
        "tags": [path.split('/').next()],
        "requestBody": {"content": content(reference(&route.request.name))},
        "responses": {
            "200": {"description": "Success.", "content": content(success)},
            "default": {"description": "An error, with its gRPC code.", "content": content(failure)},
        },
    }})
}

fn object(message: &MessageType) -> Value {
    let fields = message.fields.iter();
    let fields = fields.map(|field| (field.name.clone(), property(field)));
    json!({"type": "object", "properties": fields.collect::<Map<_, _>>()})
}

fn property(field: &Field) -> Value {
    if let Some([_, value]) = field.map_entry() {
        return json!({"type": "object", "additionalProperties": property(value)});
    }
    let item = match field.kind {
        Kind::Bool => json!({"type": "boolean"}),
        Kind::Int64 => json!({"type": "string", "format": "int64"}),
        Kind::Uint64 => json!({"type": "string", "format": "uint64"}),
        Kind::Uint32 => json!({"type": "integer", "format": "int64", "minimum": 0}),
        Kind::String => json!({"type": "string"}),
        Kind::Bytes => json!({"type": "string", "contentEncoding": "base64"}),
        Kind::Enum(index) => reference(&Schema::get().enums[index].name),
        Kind::Message(index) => reference(&Schema::get().message(index).name),
    };
    match field.is_repeated {
        true => json!({"type": "array", "items": item}),
        false => item,
    }
}
