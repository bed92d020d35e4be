package review

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay/local/sshdial"
	"github.com/heddle-net/heddle/rollout/compose"
)

// example is a rollout to n1, n2 and n3. n1 and n2 are managers, and n3 has the label disk=ssd.
type example struct {
	services, rest string            // of Compose's model, in which keys and words need no quotes
	lists          map[string]string // the services' own hosts, or under "" the project's
	running        map[string]string // the hosts that have a container of each service
	want           []string          // the start of each finding
	lines, noLines []string          // parts of the edits
}

var bareWord = regexp.MustCompile(`"[^"]*"|[A-Za-z][\w.-]*`)

func (e example) facts(t *testing.T) Facts {
	model := bareWord.ReplaceAllStringFunc(`{name: p, services: {`+e.services+`}, `+cmp.Or(e.rest, defaultNetwork)+`}`, func(word string) string {
		if word[0] == '"' || word == "true" {
			return word
		}
		return `"` + word + `"`
	})
	p, err := compose.Parse([]byte(model))
	if err != nil {
		t.Fatal(err)
	}

	// As if the variables made Compose refuse to print the uninterpolated model.
	p.Files = []compose.Source{{Text: []byte(strings.ReplaceAll(e.services, "secret-value", "$VARIABLE"))}}

	existing := map[string]string{"existing": "heddle", "running": "bridge"}
	facts := Facts{
		Project: p, NamesHosts: true, Services: map[string]*Service{}, Bridges: map[string]bool{},
		Uninterpolated: func() map[string]any { return nil },
		Hosts: map[string]Host{
			"n1": {Attributes: map[string][]string{"node.hostname": {"n1"}, "node.role": {"manager"}}, Networks: existing, LacksSwarm: true},
			"n2": {Attributes: map[string][]string{"node.hostname": {"n2"}, "node.role": {"manager"}}, Networks: existing, LacksSwarm: true},
			"n3": {Attributes: map[string][]string{"node.hostname": {"n3"}, "node.role": {"worker"}, "node.labels.disk": {"ssd"}}, Networks: existing, LacksSwarm: true},
		},
	}
	for key, n := range p.Networks {
		facts.Bridges[key] = n.Driver == "" && !n.External
	}
	for name, s := range p.Services {
		hosts, running := strings.Fields(cmp.Or(e.lists[name], e.lists[""], "n1 n2 n3")), strings.Fields(e.running[name])
		described := &Service{Service: s, Wanted: s.Wanted(nil), IsSelected: true, Hosts: hosts, NewHosts: without(hosts, running)}
		if e.lists[name] != "" {
			s.OwnHosts = make([]sshdial.Host, len(hosts))
		}
		for _, host := range running {
			described.Containers = append(described.Containers, Container{Host: host})
		}
		if described.Wanted.OwnsData() {
			described.DataHosts = running
		}
		facts.Services[name] = described
	}
	return facts
}

const (
	defaultNetwork = `networks: {default: {name: p_default}, cluster: {name: c, external: true}}, volumes: {data: {name: p_data}}`
	onBridge       = `restart: always, networks: {default: {}}`
	onBoth         = `restart: always, networks: {default: {}, cluster: {}}`
	onHeddle       = `restart: always, networks: {cluster: {}}`
	withData       = `, volumes: [{type: volume, source: data, target: "/data"}]`
	traefik        = `image: traefik, volumes: [{type: bind, source: "/run/docker.sock"}], `
	theSwitch      = "x-heddle: {hosts: [n1, n2, n3], stack: true}"
	bridgeSplit    = "network default: each host has a separate network of this name, so web on n1, n2 cannot resolve db"
)

func placed(constraint string) string { return `placement: {constraints: ["` + constraint + `"]}` }

type hosts = map[string]string

var examples = map[string]example{
	"a bridge between hosts": {
		services: `web: {` + onBridge + `, ports: [{published: "80"}]}, db: {restart: always, networks: {default: {aliases: [sql]}}}`,
		lists:    hosts{"db": "n3"},
		want:     []string{"risk " + bridgeSplit},
		lines:    []string{theSwitch}, noLines: []string{"services", "networks"},
	},
	"a project that ran on one host": {
		services: `web: {` + onBridge + `}, db: {` + onBridge + withData + `}`,
		lists:    hosts{"db": "n3"}, running: hosts{"web": "n3", "db": "n3"},
		want: []string{"risk " + bridgeSplit},
	},
	"a service that leaves its client's host": {
		services: `web: {` + onBridge + `}, db: {` + onBridge + `}`,
		lists:    hosts{"web": "n1 n2", "db": "n3"}, running: hosts{"web": "n1 n2", "db": "n1 n2"},
		want: []string{"risk network default"},
	},
	"a bridge that is split already": {
		services: `web: {` + onBridge + `}, db: {` + onBridge + `}`,
		lists:    hosts{"db": "n3"}, running: hosts{"web": "n1 n3", "db": "n3"},
		want: []string{"note " + bridgeSplit}, lines: []string{theSwitch},
	},
	"a database that is about to get its own host": {
		services: `web: {` + onBridge + `}, db: {` + onBridge + withData + `}`,
		running:  hosts{"web": "n3", "db": "n3"},
		want:     []string{"note " + bridgeSplit}, lines: []string{"db: x-heddle: {hosts: [n3]} " + theSwitch},
	},
	"together on every host":  {services: `web: {` + onBridge + `}, db: {` + onBridge + `}`},
	"beside a heddle network": {services: `web: {` + onBoth + `}, db: {` + onBoth + `}`, lists: hosts{"db": "n3"}},
	"left out of the heddle network": {
		services: `web: {` + onBoth + `}, api: {` + onBoth + `}, db: {` + onBridge + `}`, lists: hosts{"db": "n3"},
		want: []string{"note network default"},
	},
	"left out, but used": {
		services: `web: {` + onBoth + `, environment: {URL: "pg://db:5432"}}, api: {` + onBoth + `}, db: {` + onBridge + `}`, lists: hosts{"db": "n3"},
		want: []string{"risk " + bridgeSplit},
	},
	"a migration elsewhere": {
		services: `web: {` + onBridge + `, depends_on: {job: {condition: service_completed_successfully}}}, job: {networks: {default: {}}}`,
		lists:    hosts{"job": "n3"},
	},
	"overlay": {
		services: `web: {restart: always, scale: 1, networks: {back: {}}}`, rest: `networks: {back: {driver: overlay}}`,
		want: []string{"refusal network back: cannot use the driver overlay"}, lines: []string{theSwitch},
	},

	"overlay, but the network exists": {
		services: `web: {restart: always, scale: 1, networks: {back: {}}}`, rest: `networks: {back: {name: existing, driver: overlay}}`,
	},

	"a constraint": {
		services: `job: {` + onHeddle + `, deploy: {replicas: 1, ` + placed("node.hostname == N2") + `}}`,
		want:     []string{`risk job: only Swarm applies the constraint "node.hostname == N2", so it runs on n1, n3`},
		lines:    []string{"job: x-heddle: {hosts: [n2]}"}, noLines: []string{"deploy"},
	},
	"a constraint that the list satisfies": {
		services: `job: {` + onHeddle + `, deploy: {replicas: 1, ` + placed("node.labels.disk==ssd") + `}}`, lists: hosts{"job": "n3"},
	},
	"a constraint that the list contradicts": {
		services: `job: {` + onHeddle + `, deploy: {` + placed("node.role != manager") + `}}, web: {` + onHeddle + `, scale: 1}`, lists: hosts{"job": "n1"},
		want: []string{"risk job: only Swarm"}, lines: []string{"x-heddle: {hosts: !override [n3]}"},
	},
	"a constraint that no host satisfies": {
		services: `job: {` + onHeddle + `, deploy: {` + placed("node.labels.gpu == true") + `}}`,
		want:     []string{"risk job: only Swarm"}, lines: []string{"constraints: !reset null", "hosts: [n1]"},
	},
	"a constraint that would leave the data": {
		services: `db: {` + onHeddle + withData + `, deploy: {` + placed("node.hostname == n1") + `}}`, running: hosts{"db": "n2"},
		want: []string{"risk db: only Swarm"}, lines: []string{"constraints: !reset null", "hosts: [n2]"},
	},
	"one replica on several managers": {
		services: `job: {` + onHeddle + `, deploy: {replicas: 1, ` + placed("node.role == manager") + `}}`, lists: hosts{"": "n1 n2"},
		want: []string{"risk job: one replica means one on each of n1, n2"}, lines: []string{"hosts: [n1]"},
	},
	"one replica in a file that is no stack": {
		services: `web: {` + onHeddle + `, deploy: {replicas: 1}}`,
		want:     []string{"note web: one replica"}, lines: []string{"hosts: [n1]"},
	},
	"one replica in the default mode": {
		services: `web: {` + onHeddle + `, deploy: {mode: replicated, replicas: 1}}`,
		want:     []string{"note web: one replica"},
	},
	"one replica that gets a second host": {
		services: `web: {` + onHeddle + `, deploy: {replicas: 1}}`, running: hosts{"web": "n2"},
		want: []string{"note web: one replica"}, lines: []string{"hosts: [n2]"},
	},
	"one replica that runs twice already": {
		services: `job: {` + onHeddle + `, deploy: {replicas: 1}}`, running: hosts{"job": "n2 n3"},
		want: []string{"note job: one replica"}, lines: []string{"hosts: [n2]"},
	},
	"a stack's replicas": {
		services: `web: {` + onHeddle + `, deploy: {mode: replicated, replicas: 5}}`,
		want:     []string{"note web: Swarm would run 5 in all"}, lines: []string{"scale: 2 deploy: {replicas: !reset null}"},
	},
	"replicas that run": {
		services: `web: {` + onHeddle + `, deploy: {replicas: 2}}`, running: hosts{"web": "n1 n2 n3"},
		want: []string{"note web: Swarm"}, lines: []string{"scale: 2"},
	},
	"too many replicas for a host": {
		services: `web: {` + onHeddle + `, deploy: {replicas: 3, placement: {max_replicas_per_node: 1}}}`,
		want:     []string{"risk web: only Swarm applies max_replicas_per_node"}, lines: []string{"scale: 1"},
	},
	"one for each host": {
		services: `a: {` + onHeddle + `, scale: 1, deploy: {replicas: 1}}, b: {` + onHeddle + `, deploy: {mode: global, endpoint_mode: dnsrr}}`,
	},
	"a fixed address": {
		services: `dns: {restart: always, networks: {cluster: {ipv4_address: "10.1.0.9"}}}, web: {restart: always, networks: {default: {ipv4_address: "10.2.0.9"}}}`,
		want:     []string{"risk dns: only one container can have the address 10.1.0.9"}, lines: []string{"hosts: [n1]"},
	},

	"a volume that another service writes": {
		services: `app: {` + onHeddle + withData + `}, web: {` + onHeddle + `, volumes: [{type: volume, source: data, read_only: true}]}`,
		running:  hosts{"app": "n2"},
		want:     []string{"note web: it must run with app on n2"}, lines: []string{"web: x-heddle: {hosts: [n2]}"},
	},
	"a volume that the hosts share": {
		services: `app: {` + onHeddle + withData + `}, web: {` + onHeddle + `, volumes: [{type: volume, source: data, read_only: true}]}`,
		rest:     `networks: {cluster: {external: true}}, volumes: {data: {name: d, driver_opts: {type: nfs}}}`, lists: hosts{"app": "n2"},
	},
	"a port on localhost": {
		services: `web: {restart: always, network_mode: host, depends_on: {db: {}}, command: ["--db=localhost:1"]}, db: {` + onHeddle + `, ports: [{published: "1"}]}`,
		lists:    hosts{"db": "n3"},
		want:     []string{"risk web: on n1, n2, it does not find the ports of db"}, lines: []string{"hosts: [n3]"},
	},
	"a port on localhost, without a dependency": {
		services: `web: {restart: always, network_mode: host, environment: {DB: "localhost:1"}}, db: {` + onHeddle + `, ports: [{published: "1"}]},
			other: {` + onHeddle + `, ports: [{published: "2"}]}`,
		lists: hosts{"web": "n1", "db": "n3", "other": "n2"},
		want:  []string{"risk web: on n1, it does not find the ports of db"}, lines: []string{"web: x-heddle: {hosts: !override [n3]}"},
	},
	"an address on a bridge": {
		services: `web: {` + onBoth + `, dns: ["10.2.0.9"]}, db: {restart: always, networks: {cluster: {}, default: {ipv4_address: "10.2.0.9"}}}`,
		lists:    hosts{"db": "n3"},
		want:     []string{"risk web: on n1, n2, it does not reach db at 10.2.0.9"}, lines: []string{"hosts: [n3]"},
	},
	"a link on Docker's default bridge": {
		services: `web: {restart: always, network_mode: bridge, links: [db]}, db: {restart: always, network_mode: bridge}`, lists: hosts{"db": "n3"},
		want: []string{"risk web: on n1, n2, it has no link to db"}, lines: []string{"hosts: [n3]"},
	},
	"a Traefik outside the project": {
		services: `web: {` + onBridge + `, labels: {traefik.enable: "true"}}, db: {` + onBridge + `}`, lists: hosts{"db": "n3"},
		want: []string{"risk " + bridgeSplit}, lines: []string{theSwitch},
	},
	"replicas that Traefik does not see": {
		services: `proxy: {` + traefik + onHeddle + `}, web: {` + onHeddle + `, labels: {traefik.enable: "true"}}`, lists: hosts{"proxy": "n1"},
		want: []string{"note proxy: it sends no requests to web on n2, n3"}, noLines: []string{"hosts"},
	},
	"Swarm's default of one replica": {
		services: `web: {` + onHeddle + `, ports: [{published: "80"}]}, cache: {` + onHeddle + `}, cron: {` + onHeddle + `, deploy: {` + placed("node.role == manager") + `}}`,
		lists:    hosts{"": "n1 n2"},
		want:     []string{"note cache: Swarm would run one container", "note cron: Swarm would run one container", "note web: Swarm would run 1 in all"},
		lines:    []string{"cache: x-heddle: {hosts: [n1]} cron: x-heddle: {hosts: [n1]} web: scale: 1"},
	},
	"a link": {
		services: `web: {` + onHeddle + `, links: ["db:sql"]}, db: {` + onHeddle + `}`, lists: hosts{"db": "n3"},
		want: []string{"risk web: links work only within a host"}, lines: []string{theSwitch},
	},
	"a name of Swarm's": {
		services: `web: {` + onHeddle + `, deploy: {mode: global}, environment: {PEERS: tasks.web}, hostname: "{{.Node.Hostname}}"}`,
		want:     []string{"note web: only Swarm gives web the name tasks.web", "note services.web.hostname: only Swarm fills in"},
		lines:    []string{theSwitch},
	},

	"a stack's Traefik": {
		services: `proxy: {` + traefik + onHeddle + `, command: ["--providers.swarm.endpoint=$$a", "--api"], ports: [{published: "80"}], deploy: {replicas: 1}},
			web: {` + onHeddle + `, deploy: {labels: {traefik.port: "$$80"}, ` + placed("node.hostname==n2") + `}}`,
		want: []string{
			"risk web: only Swarm applies the constraint", "note proxy: it must run with web on n2", "risk proxy: Traefik's Swarm provider finds no services",
			"risk web: only Swarm applies deploy.labels",
		},
		lines: []string{"proxy: x-heddle: {hosts: [n2]} command: [--providers.docker.endpoint=$$a, --api]", theSwitch},
	},
	"labels in both places": {services: `web: {` + onHeddle + `, scale: 1, labels: {a: b}, deploy: {labels: {a: b}}}`},
	"labels that never applied": {
		services: `web: {` + onHeddle + `, scale: 1, deploy: {labels: {a: b}}}`, running: hosts{"web": "n1"},
		want: []string{"note web: only Swarm applies deploy.labels"}, lines: []string{theSwitch},
	},
	"labels with a variable's value": {
		services: `web: {` + onHeddle + `, scale: 1, deploy: {labels: {users: secret-value}}}`,
		want:     []string{"risk web: only Swarm applies deploy.labels"}, noLines: []string{"secret-value", "!reset"},
	},
	"one host": {
		services: `web: {` + onBridge + `, deploy: {replicas: 1, labels: {a: b}, ` + placed("node.hostname == n9") + `}}`, lists: hosts{"": "n1"},
		want: []string{"note web: only Swarm applies the constraint", "note web: only Swarm applies deploy.labels"}, lines: []string{"x-heddle: {hosts: [n1], stack: true}"},
	},
	"restart policies": {
		services: `a: {}, b: {restart: always, deploy: {restart_policy: {max_attempts: 3}}}, c: {restart: no}, d: {deploy: {restart_policy: {condition: on-failure, max_attempts: 3}}}`,
		want:     []string{"note d: with the restart policy on-failure", "note a, b: without a restart policy"},
		lines:    []string{"a: restart: unless-stopped b: deploy: {restart_policy: {condition: any, max_attempts: !reset null}}"},
	},
	"what Docker or Compose would refuse halfway": {
		services: `a: {secrets: [{source: key}], deploy: {restart_policy: {condition: any, max_attempts: 3}}}`,
		rest:     `secrets: {key: {external: true}, unused: {external: true}}`,
		want:     []string{"refusal a: cannot use max_attempts", "refusal secrets.key: cannot use `external`"},
		lines:    []string{"key: !override file: ./secrets/key"},
	},
	"a bridge that has the name of the future network": {
		services: `web: {` + onBridge + `}, db: {` + onBridge + `}`, rest: `networks: {default: {name: running}}`, lists: hosts{"db": "n3"},
		want: []string{"risk " + bridgeSplit}, lines: []string{"default: name: running_2", theSwitch},
	},
	"a restart policy beside a note that proposes the switch": {
		services: `web: {scale: 1, deploy: {labels: {a: b}, restart_policy: {condition: any, max_attempts: 3}}}, db: {scale: 1}`, lists: hosts{"": "n1"},
		want:    []string{"note web: only Swarm applies deploy.labels", "refusal web: cannot use max_attempts", "note db: without a restart policy"},
		noLines: []string{"unless-stopped"},
	},
	"an agent that writes to its host": {
		services: `agent: {` + onHeddle + `, volumes: [{type: bind, source: "/etc/hostname"}], deploy: {mode: global}}, cache: {` + onHeddle + `}`,
	},
	"a global database on one node": {
		services: `db: {` + onHeddle + withData + `, deploy: {mode: global, ` + placed("node.role == manager") + `}}`, lists: hosts{"": "n1 n2"},
		want: []string{}, lines: []string{"db: x-heddle: {hosts: [n1]} deploy: {update_config: {order: stop-first}}"},
	},
	"a directory that another service writes": {
		services: `app: {` + onHeddle + `, volumes: [{type: bind, source: "/srv/up"}]}, proxy: {` + onHeddle + `, volumes: [{type: bind, source: "/srv/up", read_only: true}]}`,
		want:     []string{"note proxy: it must run with app on n1, because elsewhere it does not see what app writes to /srv/up"},
		lines:    []string{"app: x-heddle: {hosts: [n1]}", "proxy: x-heddle: {hosts: [n1]}"},
	},
	"a hook's keys": {
		services: `web: {restart: always, hostname: "{{.Node.ID}}", pre_start: [
			{hostname: "{{.Node.ID}}", user: root, networks: {default: {aliases: [a]}}},
			{command: ["{{.Task.Slot}}"], teleport: true, secrets: [{source: key}]}]}`,
		rest: `secrets: {key: {external: true}}`,
		want: []string{
			"refusal secrets.key: cannot use `external`", "note services.web.hostname: only Swarm fills in",
			"note services.web.pre_start.1.command: only Swarm fills in", "note services.web.pre_start.1.teleport: this version",
		},
	},
	"ignored and unknown keys": {
		services: `web: {restart: always, teleport: true, x-own: a, deploy: {update_config: {order: stop-first, delay: "1s"}, rollback_config: {order: a}}}`,
		want:     []string{"note services.web.teleport: this version", "note web: only Swarm applies deploy.rollback_config, deploy.update_config.delay"},
		lines:    []string{"deploy: {rollback_config: !reset null, update_config: {delay: !reset null}}"},
	},
}

func TestRun(t *testing.T) {
	for name, e := range examples {
		t.Run(name, func(t *testing.T) {
			findings, fixes := Run(e.facts(t))
			var got []string
			for _, f := range findings {
				got = append(got, []string{"note", "risk", "refusal"}[f.Severity]+" "+f.Subject+": "+f.Text)
			}
			if !slices.EqualFunc(got, e.want, strings.HasPrefix) {
				t.Errorf("got\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(e.want, "\n"))
			}

			lines := strings.Join(strings.Fields(strings.Join(compose.Lines(fixes), " ")), " ")
			isIn := func(part string) bool { return strings.Contains(lines, part) }
			lacksPart := slices.ContainsFunc(e.lines, func(part string) bool { return !isIn(part) })
			if lacksPart || slices.ContainsFunc(e.noLines, isIn) || e.want == nil && lines != "" {
				t.Errorf("got the lines %q; want %q, without %q", lines, e.lines, e.noLines)
			}
		})
	}
}
