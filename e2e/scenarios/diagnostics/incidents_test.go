//go:build linux

package diagnostics

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// Everyday incidents happen, a few at a time. Each appears in every view and starts an alert, and its remedy clears it.
func TestIncidents(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 2, Spare: 1})
	s := site{manager: env.Host(1), docker: env.Host(2), plain: env.Host(3), outside: env.Host(4)}
	env.Sh(s.plain, "mount --bind /var/lib/heddle /var/lib/heddle")
	defer startPrometheus(env, s.outside, s.manager, s.docker, s.plain)()
	s.DockerEnv = env.StartEngines([]*lab.Host{s.docker}, "--live-restore")
	s.open()
	s.checkRoutineIsSilent()

	all := slices.Concat(s.serviceIncidents(), s.policyIncidents(), s.workloadIncidents(), s.engineIncidents(), s.hostIncidents())
	if planned := slices.Concat(waves...); len(planned) != len(all) {
		t.Fatalf("the waves have %d of %d incidents", len(planned), len(all))
	}
	for n, names := range waves {
		var wave []incident
		for _, name := range names {
			wave = append(wave, all[slices.IndexFunc(all, func(i incident) bool { return i.name == name })])
		}
		passed := t.Run(fmt.Sprint("wave ", n+1), func(t *testing.T) {
			s := s.inSubtest(t)
			if s.overlap(wave...); !t.Failed() {
				s.awaitSilence(wave...)
			}
		})
		if !passed {
			return // its faults are still there
		}
	}
	s.Heddle(s.manager, "doctor", "--cluster", "--strict")
}

// waves groups the incidents that do not affect each other. One that restarts a daemon is the first of its wave.
var waves = [][]string{
	{"all containers stop", "a replica on loopback", "a replica on another port", "a misspelled Traefik label", "an unhealthy container"},
	{"a read-only disk", "a replica on its bridge", "a crash loop", "a backend outside its network", "a refused start"},
	{"a default route on the bridge", "a cloud firewall"},
	{"a policy closes a port", "Docker stops", "a VPN route"},
	{"a policy denies the host", "a start before the name server", "a lost namespace"},
	{"a policy allows only the host", "a rule against link-local addresses"},
}

// open starts three replicas of web, one each of api and admin, a proxy's discovery, and a visitor.
func (s *site) open() {
	s.awaitPrometheus()
	s.Heddle(s.manager, "network", "create", "shop", "--subnet", "10.61.0.0/24")
	s.Heddle(s.manager, "service", "create", "web", "--network", "shop", "--publish", "8080:80")
	s.Heddle(s.manager, "service", "create", "api", "--network", "shop", "--port", "80")
	s.Heddle(s.manager, "service", "create", "admin", "--network", "shop", "--port", "80")
	s.Attach(s.plain, "web3", "shop", "--service", "web", "--tag", "web")
	s.ServeIn(s.plain, "web3")
	s.Attach(s.plain, "proxy", "shop", "--label", "heddle.proxy=traefik")
	s.AwaitDockerNetworks(s.docker, "shop")
	s.Docker(s.docker, "network", "create", "app_default")
	for name, service := range map[string]string{"web1": "web", "web2": "web", "api1": "api", "admin1": "admin"} {
		s.Docker(s.docker, "run", "-d", "--name", name, "--network", "name=shop,driver-opt=heddle.tags="+service, "--stop-signal", "KILL",
			"--label", "heddle.service="+service, dockerd.Busybox, "sh", "-c", "httpd -h /etc; exec sleep 3000")
	}

	s.dashboard = openServiceMap(s.Env, s.manager)
	keepRunning(s.Env, s.outside, fmt.Sprintf("curl -s -m 1 --noproxy '*' --rate 2/s 'http://{%s,%s}:8080/?[1-6]' >/dev/null",
		s.manager.Addr(), s.docker.Addr()))
}

// cmsProject has no backend for a few seconds during each update.
const cmsProject = `
services:
  cms:
    image: ` + dockerd.Busybox + `
    command: sh -c "sleep 2; exec httpd -f"
    stop_signal: SIGKILL
    labels: {heddle.service: cms, version: "${VERSION}"}
    deploy: {update_config: {order: stop-first, monitor: 1s}}
networks:
  default: {external: true, name: shop}
`

// checkRoutineIsSilent does what must raise nothing. What lasts stays during all waves, each of which
// allows only its own entries.
func (s site) checkRoutineIsSilent() {
	s.Heddle(s.manager, "service", "create", "planned", "--network", "shop", "--publish", "8081:80")
	s.Heddle(s.manager, "service", "create", "payments", "--network", "shop", "--external", "192.0.2.7")
	s.Sh(s.plain, "ip route add 10.0.0.0/8 dev eth0")
	s.Docker(s.docker, "run", "--rm", "--network", "shop", dockerd.Busybox, "true")
	s.Heddle(s.plain, "run", "--network", "shop", "--", "true")
	s.Docker(s.docker, "restart", "api1")
	s.Docker(s.docker, "run", "-d", "--name", "standby", "--network", "name=shop,driver-opt=heddle.tags=web", "--stop-signal", "KILL",
		"--label", "heddle.service=web", "--health-cmd", "false", "--health-interval", "20s", "--health-retries", "1", dockerd.Busybox, "sleep", "3000")

	s.Heddle(s.manager, "service", "create", "cms", "--network", "shop", "--port", "80")
	s.WriteFile(s.docker, "/run/cms.yml", cmsProject)
	s.Sh(s.docker, "for v in 1 2; do VERSION=$v heddle rollout -p cms -f /run/cms.yml || exit; done")

	s.Heddle(s.plain, "node", "drain")
	for _, h := range []*lab.Host{s.manager, s.docker, s.plain} {
		s.restartDaemon(h)
	}
	s.Heddle(s.plain, "node", "activate")
	s.awaitSilence()
	if raised := s.series("count_over_time(" + newAlerts + "[1h])"); len(raised) > 0 {
		s.T.Errorf("routine work raised %v", raised)
	}
}

func (s site) serviceIncidents() []incident {
	misbound := func(name, container, says string, at func(site) string) incident {
		return incident{
			name: name, on: []*lab.Host{s.docker}, severity: "outage", code: "not-listening",
			says:   container + " on n2 .* it listens on " + says + "; make it listen on 0.0.0.0:80",
			inject: func(s site) { s.listen(container, at(s)) },
			repair: func(s site, _ []string) { s.listen(container, "0.0.0.0:80") },
		}
	}
	return []incident{
		{
			name: "all containers stop", on: []*lab.Host{s.manager, s.docker, s.plain}, severity: "outage", code: "service-down",
			says: "service api .* the last one was api1 on n2",
			inject: func(s site) {
				s.Docker(s.docker, "stop", "api1")
				s.restartDaemon(s.manager) // it still knows that there was a backend
			},
			repair: func(s site, quoted []string) {
				s.CheckOutput(s.manager, "heddle trace web3 api", "the last one was api1 on n2")
				s.CheckOutput(s.manager, fmt.Sprintf("heddle trace %s n1 --port 8081", s.outside.Addr()), "service planned has no backends")
				s.AwaitShell(s.manager, "heddle doctor --cluster") // this outage does not change its exit code
				s.Sh(s.manager, quoted[1])                         // the first removes the service
				s.awaitGone("service-down")
				s.Docker(s.docker, "start", "api1")
				s.Heddle(s.manager, "service", "update", "api", "--label-rm", "heddle.silence")
			},
		},
		misbound("a replica on loopback", "web1", "127.0.0.1:80", func(site) string { return "127.0.0.1:80" }),
		misbound("a replica on another port", "admin1", "0.0.0.0:3000", func(site) string { return "0.0.0.0:3000" }),
		misbound("a replica on its bridge", "web1", `172\.[0-9.]+:80`, func(s site) string {
			s.Docker(s.docker, "network", "connect", "app_default", "web1")
			return s.ContainerAddr(s.docker, "web1", "app_default").String() + ":80"
		}),
		{
			name: "a default route on the bridge", on: []*lab.Host{s.docker}, severity: "advice", code: "gateway-as-client",
			says: "appear to web1 as the gateway 10.61.0.* `gw_priority`",
			inject: func(s site) { // the last wave has connected web1
				s.RunContainer(s.docker, "db", "shop", "--network", "app_default")
				s.listen("db", s.ContainerAddr(s.docker, "db", "app_default").String()+":5432")
				s.AwaitPrints(s.docker, "heddle doctor", "listens-on-bridge")
			},
			repair: func(s site, _ []string) {
				s.Sh(s.docker, "docker rm -f db && docker network disconnect app_default web1 && docker network connect --gw-priority -1 app_default web1")
			},
		},
	}
}

func (s site) policyIncidents() []incident {
	// A client behind a bridge would count as the host.
	s.Sh(s.plain, `set -e
		ip netns add laptop
		ip link add tailscale0 up type veth peer name eth0 netns laptop
		ip addr add 100.64.0.1/24 dev tailscale0; ip -n laptop addr add 100.64.0.2/24 dev eth0; ip -n laptop link set eth0 up
		nft 'table ip nat { chain ts-postrouting { iifname tailscale0 masquerade; }
			chain POSTROUTING { type nat hook postrouting priority srcnat; jump ts-postrouting; }; }'`)
	s.Heddle(s.manager, "service", "update", "planned", "--label", "heddle.silence=policy-closes-port")
	fromLaptop := "ip netns exec laptop " + request("100.64.0.1", 8080)

	denial := func(i incident, allowed string, client *lab.Host, request string) incident {
		policy := "[[allow]]\nfrom = ['" + allowed + "']\nto = ['*']\n"
		i.inject = func(s site) {
			s.Enforce(s.manager, "shop", policy)
			s.Sh(client, "! "+request)
		}
		i.repair = func(s site, rule []string) {
			s.Enforce(s.manager, "shop", policy+strings.Join(rule, "\n"))
			s.Sh(client, request)
			s.awaitGone(i.code)
			s.Heddle(s.manager, "policy", "rm", "shop")
		}
		return i
	}
	return []incident{
		denial(incident{
			name: "a policy closes a port", on: []*lab.Host{s.manager, s.docker, s.plain}, severity: "outage", code: "policy-closes-port",
			says: `intended.*"outside".*"tag:web".*"80/tcp"`,
		}, "*", s.outside, request(s.manager.Addr().String(), 8080)),
		denial(incident{
			name: "a policy denies the host", on: []*lab.Host{s.plain}, severity: "warning", code: "policy-denies-masqueraded",
			says: `intended.*"host".*"tag:web".*"80/tcp"`,
		}, "outside", s.plain, fromLaptop),
		denial(incident{
			name: "a policy allows only the host", on: []*lab.Host{s.plain}, severity: "warning", code: "policy-denies-masqueraded",
			says: `intended.*"100.64.0.0/10".*"tag:web".*"80/tcp"`,
		}, "host", s.plain, fromLaptop),
	}
}

// runsRemedy returns the repair that runs the remedy's first command on a host.
func runsRemedy(h *lab.Host) func(site, []string) {
	return func(s site, quoted []string) { s.Sh(h, quoted[0]) }
}

func (s site) workloadIncidents() []incident {
	startBlog := func(s site, option string) {
		s.Sh(s.docker, "docker rm -f blog")
		s.RunContainer(s.docker, "blog", "shop", "--label", "traefik.enable=true", "--label", "traefik.http.routers.blog.rule=Host(`blog`)",
			"--label", "traefik.http.services.blog.loadbalancer.server.port=80", "--label", "traefik.http.routers.blog."+option+"=web")
		s.listen("blog", "80")
	}
	return []incident{
		{
			name: "a misspelled Traefik label", on: []*lab.Host{s.docker, s.plain}, severity: "outage", code: "proxy-routes",
			says:   "workload blog has no routes: .*entrypoint",
			inject: func(s site) { startBlog(s, "entrypoint") },
			repair: func(s site, _ []string) { startBlog(s, "entrypoints") },
		},
		{
			name: "a lost namespace", on: []*lab.Host{s.plain}, severity: "warning", code: "namespace-lost", says: "workload cron",
			inject: func(s site) {
				s.Sh(s.plain, "ip netns add own && heddle attach cron --network shop --netns /run/netns/own && ip netns del own")
			},
			repair: runsRemedy(s.plain),
		},
		{
			name: "a start before the name server", on: []*lab.Host{s.docker}, severity: "warning", code: "no-name-server", says: "container api1",
			inject: func(s site) {
				s.Sh(s.docker, `servers=$(cat /etc/resolv.conf); : >/etc/resolv.conf; docker restart api1 && echo "$servers" >/etc/resolv.conf`)
			},
			repair: runsRemedy(s.docker),
		},
	}
}

func (s site) engineIncidents() []incident {
	onDocker := []*lab.Host{s.docker}
	return []incident{
		{
			name: "a crash loop", on: onDocker, severity: "warning", code: "restart-loop", says: "container worker",
			inject: func(s site) {
				s.Docker(s.docker, "run", "-d", "--name", "worker", "--restart", "always", "--network", "shop", dockerd.Busybox, "false")
			},
			repair: func(s site, quoted []string) {
				s.Sh(s.docker, quoted[0]+" && docker stop worker")
				s.CheckOutput(s.manager, "heddle trace web3 worker", "container worker on n2 is stopped")
				s.Docker(s.docker, "rm", "worker") // Docker's next start would run it again
			},
		},
		{
			name: "an unhealthy container", on: onDocker, severity: "warning", code: "unhealthy", says: "container queue1",
			inject: func(s site) {
				s.RunContainer(s.docker, "queue1", "name=shop,alias=queue", "--health-cmd", "false", "--health-interval", "1s", "--health-retries", "1")
			},
			repair: func(s site, _ []string) {
				s.Heddle(s.plain, "attach", "queue2", "--network", "shop", "--alias", "queue")
				s.awaitGone("unhealthy")
				s.Docker(s.docker, "rm", "-f", "queue1")
				s.Heddle(s.plain, "detach", "queue2")
			},
		},
		{
			name: "a backend outside its network", on: onDocker, severity: "warning", code: "outside-network", says: "container api2 .* network shop",
			inject: func(s site) {
				s.Docker(s.docker, "network", "create", "work")
				s.RunContainer(s.docker, "api2", "work", "--label", "heddle.service=api")
				s.listen("api2", "80")
			},
			repair: func(s site, quoted []string) {
				s.CheckOutput(s.manager, "heddle trace web3 api2", "container api2 on n2 is not in network shop")
				s.Sh(s.docker, quoted[0])
			},
		},
		{
			name: "a refused start", on: onDocker, severity: "warning", code: "start-failed", says: "container mail.*10.61.0.99",
			inject: func(s site) {
				s.RunContainer(s.docker, "mail", "shop", "--ip", "10.61.0.99", "--restart", "always")
				s.Docker(s.docker, "stop", "mail")
				s.RunContainer(s.docker, "squatter", "shop", "--ip", "10.61.0.99")
				s.Sh(s.docker, "! docker start mail")
			},
			repair: func(s site, quoted []string) { s.Sh(s.docker, "docker rm -f squatter && "+quoted[0]) },
		},
		{
			name: "Docker stops", on: onDocker, severity: "warning", code: "engine-stopped", says: "systemctl start docker",
			inject: func(s site) { s.Must(s.Engines[s.docker].Stop()) }, // its containers keep serving
			repair: func(s site, _ []string) { s.Must(s.Engines[s.docker].Start(s.T.Context())) },
		},
	}
}

func (s site) hostIncidents() []incident {
	ownPort := request(s.plain.Addr().String(), 8080)
	return []incident{
		{
			name: "a cloud firewall", on: []*lab.Host{s.manager, s.docker, s.plain}, severity: "outage", code: "port-blocked",
			says:   "4789/udp .* from n[12](, n2)? to n3,",
			inject: func(s site) { s.Must(s.ClosePort(4789, []*lab.Host{s.manager, s.docker}, []*lab.Host{s.plain})) },
			repair: func(s site, _ []string) { s.Must(s.Heal()) },
		},
		{
			name: "a VPN route", on: []*lab.Host{s.plain}, severity: "warning", code: "route-overlap", says: "10.61.0.128/25 through tailscale0",
			inject: func(s site) { s.Sh(s.plain, "ip route add 10.61.0.128/25 dev tailscale0 table 52") },
			repair: runsRemedy(s.plain),
		},
		{
			name: "a rule against link-local addresses", on: []*lab.Host{s.plain}, severity: "warning", code: "uplink-rejected",
			says: "ip filter InstanceServices",
			inject: func(s site) {
				s.Sh(s.plain, `iptables -N InstanceServices && iptables -A OUTPUT -d 169.254.0.0/16 -j InstanceServices &&
					iptables -A InstanceServices -d 169.254.0.0/16 -p tcp -j REJECT --reject-with tcp-reset && ! `+ownPort)
			},
			repair: func(s site, quoted []string) {
				s.Sh(s.plain, quoted[0]+" && "+ownPort)
				s.awaitGone("uplink-rejected")
				// The remedy's rules name heddle's links, so they would count as its leftovers.
				s.Sh(s.plain, "iptables -F InstanceServices && iptables -F OUTPUT")
			},
		},
		{
			name: "a read-only disk", on: []*lab.Host{s.plain}, severity: "warning", code: "cannot-save", says: "read-only",
			inject: func(s site) {
				s.Heddle(s.plain, "attach", "unit", "--network", "shop")
				s.StopDaemons(s.plain)
				s.Sh(s.plain, "mount -o remount,bind,ro /var/lib/heddle")
				s.Must(s.plain.StartDaemon("--metrics-address", metricsAddr(s.plain)))
				s.Heddle(s.plain, "detach", "unit")
			},
			repair: func(s site, _ []string) { s.Sh(s.plain, "mount -o remount,bind,rw /var/lib/heddle") },
		},
	}
}
