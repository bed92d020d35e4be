# Most keys of the Compose specification; hooks.yaml and the applications have more. Those for Windows, GPUs,
# providers, models, and particular cgroups or storage drivers cannot run on the test hosts.
services:
  process:
    image: app:${V}
    annotations: {a: b}
    attach: false
    command: [sh, -c, serve]
    entrypoint: []
    domainname: example.test
    hostname: process
    env_file: [{path: app.env}, {path: missing.env, required: false}]
    environment: {PRICE: $$5, LINES: "one\ntwo"}
    labels: {team: a}
    logging: {driver: json-file, options: {max-size: 1m}}
    restart: on-failure:3
    stdin_open: true
    tty: true
    stop_grace_period: 1s
    stop_signal: SIGTERM
    user: "7:8"
    group_add: ["9"]
    working_dir: /bin
    cap_add: [NET_ADMIN]
    cap_drop: [MKNOD]
    security_opt: [no-new-privileges]
    sysctls: {net.core.somaxconn: 99}
    cpu_shares: 500
    mem_limit: 64m
    mem_reservation: 32m
    oom_score_adj: 100
    pids_limit: 99
    shm_size: 1m
    devices: ["/dev/null:/dev/void"]
    runtime: runc
    pull_policy: never
    ipc: shareable
    dns: [127.0.0.9]
    dns_opt: ["ndots:2"]
    dns_search: [example.test]
    extra_hosts: ["other:192.0.2.1"]
    expose: ["81"]
    ports: ["8080:80"]
    container_name: fixed
    networks:
      default: {aliases: [also], priority: 2, driver_opts: {heddle.tags: a}}
      bridged: {ipv4_address: 172.30.0.9, mac_address: "02:00:00:00:00:09"}
    configs: [{source: inline, target: /etc/inline, mode: 0o644}, mounted]
    secrets: [password]
    tmpfs: [/scratch]
    volumes: ["data:/data", /anonymous, "./app.env:/app.env:ro"]
    healthcheck: &check {test: works, start_period: 1m, start_interval: 200ms}
  sidecar: {image: "app:1", network_mode: "service:process", ipc: "service:process", pid: "service:process", volumes_from: [process], healthcheck: *check}
  host:
    image: other:${V}
    network_mode: host
    uts: host
    userns_mode: host
    cgroup: host
    read_only: true
    restart: always
    volumes: [{type: tmpfs, target: /cache}]
    healthcheck: *check
  unchanged:
    image: app:1
    label_file: app.env
    ulimits: {core: 0}
    memswap_limit: -1
    use_api_socket: true
    environment: {A: b}
    healthcheck: *check
    develop: {watch: [{action: restart, path: .}]}
  disabled: {extends: host, profiles: [never]}
  none: {image: "app:1", scale: 0}
configs:
  inline: {content: "version ${V}"}
  mounted: {file: app.env}
secrets:
  password: {environment: V}
volumes: {data: }
networks:
  default: {external: true, name: shop}
  bridged: {ipam: {config: [{subnet: 172.30.0.0/24}]}}
