//go:build linux

package containers

import (
	"fmt"

	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// closeBridges returns a command that appends rules in the order of https://github.com/chaifeng/ufw-docker to
// ufw's file for an IP version, which is "" or "6".
func closeBridges(version, private string) string {
	return fmt.Sprintf(`cat >>/etc/ufw/after%[1]s.rules <<EOF
*filter
:ufw%[1]s-user-forward - [0:0]
:refuse - [0:0]
:DOCKER-USER - [0:0]
-A DOCKER-USER -j ufw%[1]s-user-forward
-A DOCKER-USER -m conntrack --ctstate RELATED,ESTABLISHED -j RETURN
-A DOCKER-USER -m conntrack --ctstate INVALID -j DROP
-A DOCKER-USER -i docker0 -o docker0 -j ACCEPT
-A DOCKER-USER -s %[2]s -j RETURN
-A DOCKER-USER -d %[2]s -m conntrack --ctstate NEW -j refuse
-A DOCKER-USER -j RETURN
-A refuse -m limit --limit 1/min -j LOG
-A refuse -j DROP
COMMIT
EOF
ufw reload`, version, private)
}

// checkUFWDocker follows host b from plain ufw to ufw-docker's rules, and to their repair. b publishes port 8080.
func checkUFWDocker(env harness.DockerEnv, client, b *lab.Host) {
	const public4, public6 = "198.51.100.2", "[2001:db8:9::2]"
	env.MarkModified(client)
	for i, h := range []*lab.Host{client, b} {
		env.Sh(h, fmt.Sprintf("ip address add 198.51.100.%d/24 dev eth0 && ip address add 2001:db8:9::%[1]d/64 dev eth0 nodad", i+1))
	}
	fetch := func(at string) string { return "busybox timeout 2 busybox wget -qO- http://" + at + "/hostname" }
	awaitOpen := func(addresses ...string) {
		env.T.Helper()
		for _, at := range addresses {
			env.AwaitShell(client, fetch(at))
		}
	}
	checkClosed := func(addresses ...string) {
		env.T.Helper()
		var script string
		for _, at := range addresses {
			script += fmt.Sprintf("{ %s >/dev/null && echo %q; } & ", fetch(at), at)
		}
		if open := env.Stdout(client, script+"wait"); open != "" {
			env.T.Fatalf("these ports are open: %s", open)
		}
	}
	checkSilent := func(when string) {
		env.T.Helper()
		if f := env.MustFind(env.Doctor(b), "firewall", "ok", ""); f.Mend != "" {
			env.T.Fatalf("%s: %+v", when, f)
		}
	}
	p := newRolloutProject(env.Env, b, "planned", plannedProject)
	const plan, noNote = "heddle rollout --dry-run >plan 2>&1; code=$?; cat plan; [ $code = 0 ]", " && ! grep 'Docker bridge' plan"

	env.Heddle(client, "network", "create", "dual", "--ipv6")
	env.AwaitDockerNetworks(b, "dual", "home_default")
	const run, server = "docker run -d --stop-signal KILL ", " busybox /bin/httpd -f -h /etc"
	env.Sh(b, "sysctl -qw net.ipv4.ip_forward=1 && docker network create plain") // the engine has no default bridge
	env.Sh(b, run+"--name bridged --network plain -p 7070:80"+server)
	env.Sh(b, run+"--name dual --network dual -p 8081:80 -p 8443:80 -p 127.0.0.1:8085:80 -p "+public4+":8090:80"+server)
	awaitOpen(public4+":7070", public4+":8080", public4+":8090", public6+":8081")
	checkSilent("with plain ufw")
	p.expect(0, plan+noNote)
	env.Sh(b, "ufw disable")
	checkSilent("without a firewall")

	// `make cluster` omits the rule that opens published ports only if they pass without it, as they did above.
	env.InstallProfile(b, "../tools/cluster/inspect.sh", "/run/inspect.sh")
	const omitsRule = "sh /run/inspect.sh | grep -x forwards=iptables"
	env.Sh(b, "ufw default reject routed && ufw --force enable && ! "+omitsRule)
	env.Sh(client, "! "+fetch(public4+":8080"))
	env.Sh(b, env.MustFind(env.Doctor(b), "firewall", "problem", "published ports").Mend)
	awaitOpen(public4 + ":8080")
	env.Sh(b, "ufw default deny routed && "+omitsRule)

	env.Sh(b, "ufw route allow proto tcp to any port 8443") // doctor's `route allow out on hd-+` is still there
	env.Sh(b, closeBridges("", "10.0.0.0/8,172.16.0.0/12,192.168.0.0/16"))
	env.Sh(b, closeBridges("6", "fd00::/8"))
	awaitOpen(public4+":8080", public6+":8081")
	checkClosed(public4 + ":7070")
	diagnosis := env.Doctor(b)
	for _, want := range []string{" 8080-8081/tcp, 8090/tcp, which the chain `ip filter DOCKER-USER`", " 8081/tcp, which the chain `ip6 filter"} {
		f := env.MustFind(diagnosis, "firewall", "warning", "client to"+want)
		env.T.Logf("%s\n%s", f.Found, f.Mend)
		env.Sh(b, "heddle doctor --strict && "+f.Mend)
	}
	awaitOpen(public4+":8443", public6+":8443", b.Addr().String()+":8080")
	checkClosed(public4+":8080", public4+":8081", public4+":8090", public6+":8081")
	checkSilent("after the fix")
	env.AwaitShell(b, "docker exec dual timeout 5 wget -qO- http://198.51.100.1")

	p.expect(0, plan+noNote) // the project is on a bridge
	env.AllowSSH(b, b)
	p.override("x-heddle: {hosts: [n3], stack: true}")
	p.expect(0, plan, "client to 9090/tcp, which")
	p.override("networks: {default: {external: true, name: home_default}}")
	p.expect(0, plan+" && sed -n 's/.*run as root there: //p' plan | sh -e", "client to 9090/tcp, which")
	p.expect(0, plan+noNote+" && heddle rollout")
	awaitOpen(b.Addr().String() + ":9090")
	checkClosed(public4 + ":9090")

	env.Sh(b, "ufw route allow proto tcp to any port 8080")
	awaitOpen(public4 + ":8080")
	checkSilent("after a port was reopened")

	env.Sh(b, "docker rm -f bridged dual planned-web-1 && docker network rm plain")
	for i, h := range []*lab.Host{client, b} {
		env.Sh(h, fmt.Sprintf("ip address del 198.51.100.%d/24 dev eth0 && ip address del 2001:db8:9::%[1]d/64 dev eth0", i+1))
	}
}

const plannedProject = `
services:
  web:
    image: busybox
    pull_policy: never
    stop_signal: SIGKILL
    command: /bin/httpd -f -h /etc
    ports: ["9090:80"]
    restart: always
    deploy: {update_config: {monitor: 1s}}
`
