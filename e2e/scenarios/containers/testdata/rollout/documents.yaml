# Volumes beside bind mounts, and a broker.
x-check: &check {test: works, start_period: 1m, start_interval: 200ms}
services:
  broker: {image: "app:1", restart: unless-stopped, volumes: [/data]}
  web: {image: "app:${V}", restart: unless-stopped, ports: ["8000:80"], volumes: ["data:/data", "./inbox:/inbox"], depends_on: [db, broker], healthcheck: *check}
  db: {image: "app:1", restart: unless-stopped, volumes: ["./db:/var/lib/db"], healthcheck: *check}
volumes: {data: }
