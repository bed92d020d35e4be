# A worker without a health check, which would accept the broken image.
x-check: &check {test: works, start_period: 1m, start_interval: 200ms}
services:
  server: {image: "app:${V}", restart: unless-stopped, ports: ["${PORT:-9000}:80"], volumes: ["./media:/media"], depends_on: {db: {condition: service_healthy}}, healthcheck: *check}
  worker: {image: "app:${V}", restart: unless-stopped, command: sleep 1000, user: "0", volumes: ["./media:/media"], depends_on: {db: {condition: service_healthy}}}
  db: {image: "app:1", restart: unless-stopped, volumes: ["data:/var/lib/db"], healthcheck: *check}
volumes: {data: }
