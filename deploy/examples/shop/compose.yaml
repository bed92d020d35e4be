x-nginx: &nginx
  image: nginx:alpine
  restart: unless-stopped
  healthcheck:
    test: wget -qO /dev/null http://127.0.0.1/
    interval: 10s
    start_period: 60s
    start_interval: 1s
  # Keep accepting connections for three seconds after the stop signal.
  command:
    - sh
    - -c
    - trap 'sleep 3; nginx -s quit; wait' TERM; /docker-entrypoint.sh nginx -g 'daemon off;' & wait $$!
  stop_signal: SIGTERM
  stop_grace_period: 60s

services:
  proxy:
    <<: *nginx
    configs: [{source: proxy, target: /etc/nginx/conf.d/default.conf}]
    networks:
      default: {driver_opts: {heddle.service: proxy, heddle.tags: proxy}}
  web:
    <<: *nginx
    configs: [{source: web, target: /etc/nginx/conf.d/default.conf}]
    networks:
      default: {driver_opts: {heddle.service: web, heddle.tags: web}}
  db:
    image: postgres:17-alpine
    profiles: [db]
    restart: unless-stopped
    environment: {POSTGRES_PASSWORD: change-me}
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck:
      test: pg_isready -h 127.0.0.1 -U postgres
      start_period: 120s
      start_interval: 1s
    networks:
      default: {driver_opts: {heddle.tags: db}}

configs:
  proxy:
    content: |
      server { location / { proxy_pass http://web; } }
  web:
    content: |
      server { add_header X-Backend $$hostname; return 200 "version 1\n"; }

volumes:
  data:

networks:
  default: {external: true, name: shop}
