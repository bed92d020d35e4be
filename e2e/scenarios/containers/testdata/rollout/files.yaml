# A proxy and a timer that share the volume of the application.
x-check: &check {test: works, start_period: 1m, start_interval: 200ms}
services:
  app: {image: "app:${V}", restart: always, volumes: ["data:/www:z"], depends_on: [db]}
  cron: {image: "app:${V}", restart: always, entrypoint: serve, volumes_from: [app]}
  proxy: {image: "app:1", restart: always, ports: ["8080:80"], volumes: ["data:/www:z,ro"], depends_on: [app]}
  db: {image: "app:1", restart: always, volumes: ["./db:/var/lib/db"], healthcheck: *check}
volumes: {data: }
