name: shop
x-heddle: {hosts: [n1, n2, n3]}

services:
  proxy:
    image: traefik:v3.7
    restart: unless-stopped
    depends_on: [web]
    labels: {heddle.proxy: traefik}
    env_file: .env # the DNS provider's credentials
    configs: [{source: proxy, target: /etc/traefik/traefik.yml}]
    volumes: ["certificates:/data"]
    x-heddle: {hosts: [n1, n2, n3]} # each has its own certificates
    deploy: {update_config: {order: stop-first}} # two Traefiks cannot share acme.json
    extra_hosts: ["shop.example.com:127.0.0.1"]
    healthcheck: # passes once this proxy has a valid certificate and its routes
      test: wget -qO /dev/null https://shop.example.com/
      start_period: 180s
      start_interval: 1s
    networks:
      default: {driver_opts: {heddle.tags: proxy}}
      edge: {driver_opts: {heddle.service: proxy, heddle.tags: proxy}}
  web:
    image: nginx:alpine
    restart: unless-stopped
    configs: [{source: web, target: /etc/nginx/conf.d/default.conf}]
    healthcheck:
      test: wget -qO /dev/null http://127.0.0.1/
      interval: 5s
      start_period: 5s
      start_interval: 1s
    networks:
      default: {driver_opts: {heddle.service: web, heddle.tags: web}}

configs:
  web:
    content: |
      server {
        add_header X-Backend $$hostname;
        return 200 "version 1 for $$http_x_forwarded_for\n";
      }
  proxy:
    content: |
      global: {checkNewVersion: false}
      log: {level: INFO, noColor: true}
      entryPoints:
        web:
          address: ":80"
          http: {redirections: {entryPoint: {to: websecure}}}
        websecure:
          address: ":443"
          asDefault: true
          http: {tls: {certResolver: letsencrypt}}
      certificatesResolvers:
        letsencrypt:
          acme:
            email: admin@shop.example.com # without one, Traefik registers an account at every start
            storage: /data/acme.json
            keyType: EC256
            dnsChallenge:
              provider: ${DNS_PROVIDER:?set it in .env}
              propagation:
                disableChecks: true
                delayBeforeChecks: ${DNS_DELAY:-60s}
      providers:
        providersThrottleDuration: 100ms
        http: {endpoint: "http://127.0.0.12:5382/traefik", pollInterval: 1s}

volumes:
  certificates:

networks:
  default: {external: true, name: shop}
  edge: {external: true, name: shop_edge}
