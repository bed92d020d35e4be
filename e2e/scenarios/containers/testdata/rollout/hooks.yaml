# What runs, and what restarts. Each job and hook adds a line to the log.
x-base: &base
  image: app:1
  volumes: ["./log:/log"]
  deploy: {update_config: {order: start-first, monitor: 0s}}
services:
  migrate: {<<: *base, image: "app:${V}", command: note migrate}
  setup: {<<: *base, command: note setup, deploy: {}}
  web:
    <<: *base
    image: app:${V}
    scale: 2
    healthcheck: {test: works, start_period: 1m, start_interval: 200ms}
    depends_on: {migrate: {condition: service_completed_successfully}}
    post_start: [{command: note web}]
  proxy:
    <<: *base
    depends_on: {web: {condition: service_healthy, restart: true}}
    post_start: [{command: note proxy}]
    pre_stop: [{command: "true"}]
  linked: {<<: *base, links: [web]}
