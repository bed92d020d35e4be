# Three roles, and an internal network.
x-check: &check {test: works, start_period: 1m, start_interval: 200ms}
services:
  web: &role {image: "app:${V}", restart: always, networks: [default, inner], ports: ["127.0.0.1:3000:80"], volumes: ["data:/media"], depends_on: [db], healthcheck: *check}
  streaming: {<<: *role, image: "other:${V}", ports: ["127.0.0.1:4000:80"], volumes: []}
  queue: {<<: *role, ports: []}
  db: {image: "app:1", restart: always, volumes: ["./db:/var/lib/db"], healthcheck: *check, networks: [inner]}
networks: {inner: {internal: true}}
volumes: {data: }
