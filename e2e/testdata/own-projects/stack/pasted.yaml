
---
services:
  app:
    scale: 1
    deploy: {replicas: !reset null, labels: !reset null}
    labels: [team=feeds]
  db:
    x-heddle: {hosts: [n1]}
    networks: {back: {aliases: [stack_db]}}
    restart: unless-stopped
    deploy: {update_config: {order: stop-first}}
  proxy:
    restart: unless-stopped
    deploy: {update_config: {order: stop-first}}
networks:
  back:
    driver: heddle
    ipam: {driver: heddle}
  front:
    driver: heddle
    ipam: {driver: heddle}
