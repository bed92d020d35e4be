# A job before stateless servers, and an external network.
x-check: &check {test: works, start_period: 1m, start_interval: 200ms}
services:
  prestart: {image: "app:${V}", command: note prestart, volumes: ["./log:/log"], depends_on: {db: {condition: service_healthy, restart: true}}}
  backend: {image: "app:${V}", restart: always, networks: [default, shop], depends_on: {prestart: {condition: service_completed_successfully}}, healthcheck: *check}
  frontend: {image: "other:${V}", restart: always, networks: [shop]}
  db: {image: "app:1", restart: always, volumes: ["data:/var/lib/db"], healthcheck: *check}
networks: {shop: {external: true}}
volumes: {data: }
