name: shop
x-heddle: {hosts: [n1, n2, n3], stack: true}

services:
  proxy:
    image: caddy:2.11
    depends_on: [web]
    environment: {SITE: shop.example.com} # replace with your site's name
    ports: ["80:80", "443:443"]
    volumes: ["./Caddyfile:/etc/caddy/Caddyfile:ro", "certificates:/data"]
    deploy: {update_config: {order: start-first}} # two Caddys can share the volume
    healthcheck: # passes once this proxy has a valid certificate
      test: curl -fsS -o /dev/null --resolve $$SITE:443:127.0.0.1 https://$$SITE/
      start_period: 120s
      start_interval: 1s
    networks:
      default: {driver_opts: {heddle.tags: proxy}}
      edge: {driver_opts: {heddle.tags: proxy}}
      acme:
  web:
    image: nginx:alpine
    depends_on: [db]
    configs: [{source: web, target: /etc/nginx/conf.d/default.conf}]
    healthcheck:
      test: wget -qO /dev/null http://127.0.0.1/
      interval: 5s
      start_period: 5s
      start_interval: 1s
    networks:
      default: {driver_opts: {heddle.tags: web}}
  db:
    image: postgres:17-alpine
    x-heddle: {hosts: [n3]} # its volume is on this host
    environment: {POSTGRES_PASSWORD: change-me}
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck:
      test: pg_isready -h 127.0.0.1 -U postgres
      start_period: 120s
      start_interval: 1s
    networks:
      default: {driver_opts: {heddle.tags: db}}

configs:
  web:
    content: |
      server {
        add_header X-Backend $$hostname;
        return 200 "version 1 for $$http_x_forwarded_for\n";
      }

volumes:
  certificates:
  data:

networks:
  # Failing connections to these are an outage. Other destinations only warn.
  default: {labels: {heddle.required: "web,db"}}
  # Docker routes through the dual-stack network, so it has the proxies' ports and outbound connections.
  edge: {enable_ipv6: true}
  # Here the proxies pass on Let's Encrypt's challenges, even to one that is not healthy yet.
  acme: {internal: true, labels: {heddle.lifecycle: "false"}}
