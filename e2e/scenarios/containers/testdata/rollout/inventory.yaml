# Two roles with a read-only configuration, and a proxy that reads their volume.
x-check: &check {test: works, start_period: 1m, start_interval: 200ms}
services:
  web: &role {image: "app:${V}", env_file: app.env, volumes: ["./log:/config:ro", "media:/media"], depends_on: [db], healthcheck: *check}
  worker: {<<: *role, depends_on: {web: {condition: service_healthy}}}
  proxy: {image: "app:1", ports: ["80"], volumes: ["media:/media:ro"], depends_on: [web], healthcheck: *check}
  db: {image: "app:1", volumes: ["db:/var/lib/db"], healthcheck: *check}
volumes: {media: , db: }
