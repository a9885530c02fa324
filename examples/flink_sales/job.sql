-- Joins the hub's changes, and sums them by hour and category.

-- The hub delivers at least once. With this setting and a primary key, Flink counts a repeated change once.
SET 'table.exec.source.cdc-events-duplicate' = 'true';
SET 'table.local-time-zone' = 'UTC';

CREATE TABLE orders (
    id STRING, status STRING, created_at TIMESTAMP_LTZ(6), PRIMARY KEY (id) NOT ENFORCED
) WITH (
    'connector' = 'kafka', 'topic' = 'orders', 'properties.bootstrap.servers' = '${KAFKA_SERVERS}',
    'scan.startup.mode' = 'earliest-offset',
    'format' = 'debezium-json', 'debezium-json.timestamp-format.standard' = 'ISO-8601'
);

CREATE TABLE order_lines (
    id STRING, order_id STRING, sku STRING, quantity INT, price DECIMAL(12, 2), PRIMARY KEY (id) NOT ENFORCED
) WITH (
    'connector' = 'kafka', 'topic' = 'order-lines', 'properties.bootstrap.servers' = '${KAFKA_SERVERS}',
    'scan.startup.mode' = 'earliest-offset',
    'format' = 'debezium-json', 'debezium-json.timestamp-format.standard' = 'ISO-8601'
);

CREATE TABLE products (
    sku STRING, category STRING, PRIMARY KEY (sku) NOT ENFORCED
) WITH (
    'connector' = 'kafka', 'topic' = 'products', 'properties.bootstrap.servers' = '${KAFKA_SERVERS}',
    'scan.startup.mode' = 'earliest-offset',
    'format' = 'debezium-json', 'debezium-json.timestamp-format.standard' = 'ISO-8601'
);

-- Each message is the present state of one row, and a tombstone deletes it.
CREATE TABLE hourly_sales (
    window_start STRING, category STRING, orders BIGINT, units BIGINT, revenue DECIMAL(38, 2),
    PRIMARY KEY (window_start, category) NOT ENFORCED
) WITH (
    'connector' = 'upsert-kafka', 'topic' = 'hourly-sales', 'properties.bootstrap.servers' = '${KAFKA_SERVERS}',
    'key.format' = 'json', 'value.format' = 'json'
);

-- The window is a group and not a TUMBLE, which would close and then ignore a correction to one of its orders.
INSERT INTO hourly_sales
SELECT DATE_FORMAT(o.created_at, 'yyyy-MM-dd''T''HH'), p.category,
       COUNT(DISTINCT o.id), SUM(CAST(l.quantity AS BIGINT)), SUM(l.quantity * l.price)
FROM orders o
JOIN order_lines l ON l.order_id = o.id
JOIN products p ON p.sku = l.sku
WHERE o.status <> 'cancelled'
GROUP BY DATE_FORMAT(o.created_at, 'yyyy-MM-dd''T''HH'), p.category;
