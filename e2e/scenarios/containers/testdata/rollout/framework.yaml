# Images that are built, of which the database's stays the same.
x-check: &check {test: works, start_period: 1m, start_interval: 200ms}
services:
  web: &built {build: {dockerfile_inline: "FROM app:${V}"}, volumes: ["data:/media"], env_file: app.env, depends_on: [db], healthcheck: *check}
  worker: {<<: *built, command: sleep 1000, volumes: [], healthcheck: {disable: true}}
  db: {build: {dockerfile_inline: "FROM app:1\nVOLUME /var/lib/db"}, healthcheck: *check}
volumes: {data: }
