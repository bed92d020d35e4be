# Two databases, and a migration in the command.
x-check: &check {test: works, start_period: 1m, start_interval: 200ms}
services:
  events: {image: "app:1", restart: always, volumes: ["data:/data", "./app.env:/etc/events:ro"], ulimits: {nofile: {soft: 512, hard: 1024}}, healthcheck: *check}
  web: {image: "app:${V}", restart: always, command: sh -c "note migrate && serve", volumes: ["./log:/log"], environment: [UNSET], depends_on: {db: {condition: service_healthy}, events: {condition: service_healthy}}}
  db: {image: "app:1", restart: always, volumes: ["./db:/var/lib/db"], healthcheck: *check}
volumes: {data: }
