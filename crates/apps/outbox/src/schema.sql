CREATE TABLE IF NOT EXISTS quipu_outbox (
    n          bigserial PRIMARY KEY,
    id         uuid NOT NULL DEFAULT gen_random_uuid(),
    topic      text COLLATE "C" NOT NULL CHECK (octet_length(topic) <= 255),
    key        text COLLATE "C" CHECK (octet_length(key) <= 2048),
    headers    jsonb NOT NULL DEFAULT '{}' CHECK (octet_length(headers::text) <= 65536),
    payload    bytea,
    created_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    error      text
);
CREATE INDEX IF NOT EXISTS quipu_outbox_by_key ON quipu_outbox (topic, key, n) WHERE key IS NOT NULL;
CREATE TABLE IF NOT EXISTS quipu_outbox_published (
    n            bigint NOT NULL,
    id           uuid NOT NULL,
    topic        text COLLATE "C" NOT NULL,
    key          text COLLATE "C",
    headers      jsonb NOT NULL,
    payload      bytea,
    created_at   timestamptz NOT NULL,
    published_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    PRIMARY KEY (published_at, n)
);
CREATE TABLE IF NOT EXISTS quipu_outbox_lease (
    outbox       oid PRIMARY KEY,
    holder       text NOT NULL,
    expires_at   timestamptz NOT NULL,
    cluster_id   text,
    pruned_until timestamptz
);
