package main

// This file has the one list of labels, endpoint options and x-heddle keys. `heddle help labels` prints it,
// docs/configuration.md is generated from it, and labels_test.go compares it with the source.

// keyKind says where a key is written.
type keyKind int

const (
	kindLabel keyKind = iota
	kindEndpointOption
	kindExtensionKey // in x-heddle
	kindOwnOption    // a driver option that heddle sets
)

// listedKey describes one key. Its texts are Markdown, without links.
type listedKey struct {
	name      string // a final * or word in capitals stands for any text
	on        string
	values    string
	byDefault string
	meaning   string
}

// keySection is a table in the manual. A column is omitted if it is empty.
type keySection struct {
	title string
	kind  keyKind
	intro string
	keys  []listedKey
}

var keySections = []keySection{
	{
		title: "Labels", kind: kindLabel,
		intro: "Set a label with `--label` or Compose's `labels`, and on a node with `heddle node update --label-add`. " +
			"heddle copies a container's labels only in the networks that Docker connected it to, " +
			"so with `heddle attach` or `heddle network connect`, use that command's `--label`. " +
			"`heddle.lifecycle` and `heddle.silence` work on any Docker or Podman container. " +
			"In a network with a policy, `heddle.*` labels that come from an image are ignored. " +
			"You can use any other label in selectors and filters.",
		keys: []listedKey{
			{
				name: "heddle.service", on: "Docker container", values: "a service's name",
				meaning: "Makes the container a backend of that service. Other workloads use the endpoint option `service`, or `--service`.",
			},
			{
				name: "heddle.lifecycle", on: "container, network", values: "`true`, `strict` or `false`", byDefault: "`true`",
				meaning: "With `true`, a starting or unhealthy container gets connections only as a last resort. " +
					"`strict` excludes it from services and Traefik. `false`, or an invalid value, ignores its health check and stop signal. " +
					"A container's `strict` or `false` overrides its network's value.",
			},
			{
				name: "heddle.socket-balancing", on: "workload, network", values: "`true` or `false`", byDefault: "`true`",
				meaning: "`false`, or an invalid value, turns off socket-level load balancing, so that a transparent proxy in the workload " +
					"sees the virtual IP. A workload's value overrides its network's.",
			},
			{
				name: "heddle.proxy", on: "workload", values: "the proxy's name, such as `traefik` or `caddy`",
				meaning: "Marks a reverse proxy. In its networks, a backend that is being detached stays reachable for 3 more seconds. " +
					"With `traefik`, the workload can also read its routes at `http://127.0.0.12:5382/traefik`.",
			},
			{
				name: "heddle.discovery", on: "workload", values: "`prometheus`",
				meaning: "Lets the workload list all nodes, and the workloads in its networks, through Prometheus's HTTP service discovery.",
			},
			{
				name: "heddle.metrics.port", on: "workload, service", values: "a port", byDefault: "the service's first TCP port, or 80",
				meaning: "The port that Prometheus scrapes. A workload's value overrides its service's.",
			},
			{
				name: "heddle.metrics.path", on: "workload, service", values: "a URL path", byDefault: "`/metrics`",
				meaning: "The path that Prometheus scrapes. A workload's value overrides its service's.",
			},
			{
				name: "heddle.silence", on: "workload, service, network, node", values: "problem codes, separated by commas",
				meaning: "Silences these problems of the object. A network's label also covers its services and destinations, " +
					"and a node's covers everything that the node reports or that others report about it.",
			},
			{
				name: "heddle.optional", on: "network", values: "names or addresses, separated by commas",
				meaning: "Failing connections to these destinations are not reported. An item may have a port, as in `db:9187`, or begin with `*.`.",
			},
			{
				name: "heddle.required", on: "network", values: "as for `heddle.optional`",
				meaning: "Failing connections to these destinations are an outage, whatever the cause. The network's other destinations only warn.",
			},
			{
				name: "heddle.close-after", on: "network", values: "`0`, or `5s` to `24h`", byDefault: "`0`; `30s` in a stack",
				meaning: "Resets the connections with every workload on a node that has been unreachable for this long, at the ends that remain. " +
					"A service's `--close-after` overrides it for that service's backends.",
			},
			{
				name: "heddle.wildcard-domains", on: "network", values: "domains, separated by commas",
				meaning: "Lets the network's workloads have wildcard aliases in these domains.",
			},
			{
				name: "heddle.reserve", on: "network", values: "0 to 1000", byDefault: "0",
				meaning: "The minimum number of spare addresses that each node leases, to attach workloads while the managers are down. " +
					"Without it, a node has one for each of its workloads and at least five, unless the subnet is nearly full.",
			},
			{
				name: "heddle.relay", on: "node", values: "`true`",
				meaning: "Prefers this node as a relay for nodes behind NAT. Otherwise managers come first, then the oldest workers.",
			},
			{
				name: "heddle.ephemeral", on: "worker node", values: "a duration of at least `10s`",
				meaning: "The managers remove the node once it has been unreachable for this long. A join token with `--ephemeral` sets it.",
			},
			{
				name: "heddle.hook.NAME", on: "node", values: "letters, digits and `.:,_-`, without a leading dash",
				meaning: "While the node serves, the Raft leader passes this value, such as a public address or a server ID, to `/etc/heddle/hooks/NAME`.",
			},
			{
				name: "heddle.accept-vm.NAME", on: "worker node", values: "networks, separated by commas",
				meaning: "Lets the worker take over the virtual machine NAME in these networks. " +
					"It is needed if a policy restricts nodes or tags, or if workers are read-only.",
			},
			{
				name: "zone", on: "node", values: "any name",
				meaning: "The node's site. A service with `--prefer zone` prefers backends in the client's zone. " +
					"Ephemeral nodes that disappear together are kept until a worker in their zone responds, for up to 24 hours.",
			},
			{
				name: "traefik.enable", on: "workload, service", values: "`true` or `false`", byDefault: "`false`",
				meaning: "Gives the object's routes to Traefik. It is always required.",
			},
			{
				name: "traefik.http.*", on: "workload, service", values: "as in Traefik",
				meaning: "HTTP routers, services and middlewares, as for Traefik's Docker provider. There is no default rule.",
			},
			{name: "traefik.tcp.*", on: "workload, service", values: "as in Traefik", meaning: "The same for TCP."},
			{name: "traefik.udp.*", on: "workload, service", values: "as in Traefik", meaning: "The same for UDP."},
			{
				name: "traefik.docker.network", on: "workload, service", values: "a network's name", byDefault: "the first shared network",
				meaning: "The network through which Traefik connects.",
			},
			{
				name: "traefik.swarm.network", on: "workload, service", values: "a network's name",
				meaning: "Overrides `traefik.docker.network`.",
			},
		},
	},
	{
		title: "Endpoint options", kind: kindEndpointOption,
		intro: "An endpoint option applies to a container in one of its networks. Set it in `driver_opts` under a Compose service's network, " +
			"with `docker run --network name=app,driver-opt=tags=web+api` or `podman run --network app:tags=web+api`, " +
			"or as a key of a CNI configuration. Docker and Podman also accept the prefix `heddle.`, " +
			"and `CNI_ARGS` takes the form `HEDDLE_RATE_OUT`. " +
			"Separate a list's values with `+`, or with commas or spaces if the runtime allows them. " +
			"Except for `heddle.service`, an option has no effect as a label. Docker's own `com.docker.*` options are not listed here.",
		keys: []listedKey{
			{
				name: "service", values: "a service's name",
				meaning: "Makes the container a backend of that service, like `--service`. It overrides the label `heddle.service`.",
			},
			{
				name: "tags", values: "a list of tags",
				meaning: "The tags by which a network policy selects the container, like `--tag`.",
			},
			{
				name: "rate-in", values: "a rate, such as `500kbit`, `50mbit` or `1.5gbit`", byDefault: "`unlimited`",
				meaning: "Limits the traffic to the container, like `--rate-in`.",
			},
			{
				name: "rate-out", values: "a rate", byDefault: "`unlimited`",
				meaning: "Limits the traffic from the container, like `--rate-out`.",
			},
			{
				name: "allow-address", values: "a list of addresses",
				meaning: "Shared addresses that the container may take over, as keepalived does, like `--allow-address`. The network must allow them too.",
			},
			{
				name: "allow-source", values: "a list of subnets",
				meaning: "Source addresses that the container may send from, as a router does, like `--allow-source`. The network must allow them too.",
			},
		},
	},
	{
		title: "x-heddle keys", kind: kindExtensionKey,
		intro: "`heddle rollout` reads `x-heddle` in a Compose file, as in `x-heddle: {hosts: [n1, deploy@n2]}`. " +
			"It refuses other keys, unless that `x-heddle` only defines a YAML anchor.",
		keys: []listedKey{
			{
				name: "hosts", on: "top level, service", values: "a list of `[user@]host[:port]`",
				byDefault: "`--hosts`, or else the selected daemon's host",
				meaning: "The SSH hosts to deploy to. A service's list replaces the top-level one. " +
					"Compose appends a later file's list to an earlier one, unless it has `!override`.",
			},
			{
				name: "stack", on: "top level, beside `hosts`", values: "`true` or `false`", byDefault: "`false`",
				meaning: "Makes the project's networks span its hosts, with encryption, virtual IPs and Swarm's names. " +
					"A service's hosts cover for each other on its `ports`, `deploy.labels` apply, and containers restart by default.",
			},
			{
				name: "rerun", on: "job", values: "`true` or `false`", byDefault: "`false`",
				meaning: "A job is a service that another awaits with `service_completed_successfully`. It runs when it has changed, " +
					"and with `true` also before each replacement of a service that awaits it. " +
					"Either value silences the warning about a skipped job with a bind mount.",
			},
		},
	},
	{
		title: "Labels that heddle and Docker set", kind: kindLabel,
		intro: "You can filter by these labels. Do not change them, unless a message tells you to.",
		keys: []listedKey{
			{name: "heddle.owner", on: "network, service", meaning: "The owner whose `heddle apply` created or adopted the object."},
			{name: "heddle.owner.id", on: "service", meaning: "Marks a service that its owner has adopted in an additional network."},
			{name: "heddle.owner.policy", on: "network", meaning: "The owner and the digest of the network's policy."},
			{name: "heddle.owner.labels.OWNER", on: "node", meaning: "The keys of the node labels that this owner has applied."},
			{name: "heddle.derived*", on: "service", meaning: "The aliases, ports and other settings that a rollout has derived from a Compose file. It leaves all others alone."},
			{name: "heddle.saved-multicast-rate", on: "network", meaning: "The network's multicast rate, while multicast is off."},
			{name: "heddle-rollout.files", on: "Docker volume, container", meaning: "The project whose configs and secrets a rollout has stored there."},
			{name: "docker.network", on: "network", meaning: "The Docker ID of a network that was created through Docker."},
			{name: "docker.used-by.ID", on: "network", meaning: "The name of a node whose Docker uses the network, which keeps other hosts from removing it."},
			{name: "docker.changed", on: "network", meaning: "The kinds of settings that were changed with heddle after Docker created the network."},
			{name: "docker.auto-subnets", on: "network", meaning: "The subnets that heddle chose, until it has learned the network's name."},
			{name: "docker.ignored-options", on: "network", meaning: "The network's driver options that have no effect."},
			{name: "docker.interface-prefix", on: "network", meaning: "The prefix that replaces `eth` in the names of containers' interfaces."},
			{name: "docker.endpoint", on: "endpoint", meaning: "The endpoint's Docker ID."},
			{name: "docker.restored", on: "endpoint", meaning: "The settings that heddle restored after Compose recreated the network."},
			{name: "podman.origin", on: "network", meaning: "Digests of the host whose Podman created the network, and of its settings."},
			{name: "runtime.container", on: "endpoint", meaning: "The container's ID in Podman or a CNI runtime."},
			{name: "runtime.network", on: "endpoint", meaning: "That runtime's name for the network, such as `cni/app`."},
			{name: "runtime.own-dns", on: "endpoint", meaning: "Marks a Podman container that was started with `--dns`."},
			{name: "runtime.ignored-options", on: "endpoint", meaning: "The unknown endpoint options that heddle ignores."},
			{name: "runtime.image-labels", on: "endpoint", meaning: "Lists `heddle.proxy` and `heddle.discovery` if they may come from the image."},
			{name: "runtime.lent-options", on: "endpoint", meaning: "Marks a Docker endpoint that has the tags and limits of the container's earlier `heddle attach`."},
			{name: "runtime.one-off", on: "endpoint", meaning: "Marks a container of `docker compose run` that gets none of its service's traffic."},
			{name: "com.docker.compose.*", on: "container, Docker network", meaning: "Set by Compose. heddle uses them for DNS names, rollouts and to recognize replicas."},
			{name: "com.docker.swarm.service.name", on: "container", meaning: "Set by Swarm. It becomes a DNS name of the task."},
		},
	},
	{
		title: "Driver options that heddle sets", kind: kindOwnOption,
		intro: "`docker inspect` shows these options. Do not set them.",
		keys: []listedKey{
			{name: "heddle.id", on: "Docker network", meaning: "The ID of the heddle network that it stands for."},
			{name: "heddle.mac-address", on: "Docker endpoint", meaning: "The MAC address of a container that heddle has connected again."},
		},
	},
}
