# A server and a worker on one volume, with links.
x-check: &check {test: works, start_period: 1m, start_interval: 200ms}
services:
  web: &shared {image: "app:${V}", restart: always, ports: ["5678:80"], links: [db], volumes: ["data:/data"], depends_on: {db: {condition: service_healthy}}}
  worker: {<<: *shared, ports: [], depends_on: [web]}
  db: {image: "app:1", restart: always, volumes: ["./db:/var/lib/db"], healthcheck: *check}
volumes: {data: }
