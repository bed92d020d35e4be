//go:build linux

package e2e

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// `policy apply` fails if a node's kernel refuses the policy, and that node passes no traffic until it
// succeeds. Here the kernel refuses because another process owns the table.
func TestPolicyThatTheKernelRefuses(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 1})
	m, worker := env.Host(1), env.Host(2)
	env.heddle(m, "network", "create", "net")
	env.heddle(worker, "network", "create", "own", "-d", "bridge")

	for network, admin := range map[string]*lab.Host{"net": m, "own": worker} {
		client := network + "-client"
		env.attach(admin, client, network)
		server := env.attach(worker, network+"-server", network)
		env.serveIn(worker, server.Name)
		at := server.IPv4.Addr().String()

		var rows []cluster.Network
		env.heddleJSON(admin, &rows, "network", "inspect", network)
		nft := "ip netns exec " + rows[0].Namespace + " nft"
		owner, err := worker.Start(lab.Command{Args: []string{"sh", "-c", "mkfifo /run/" + network +
			"; exec 3<>/run/" + network + "; echo 'add table bridge heddle-policy { flags owner; }' >&3; exec " + nft + " -i <&3"}})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { owner.Kill() })
		env.awaitShell(worker, nft+" list table bridge heddle-policy")

		const file = "/run/policy.toml"
		env.writeFile(admin, file, "[[allow]]\nfrom = [\"*\"]\nto = [\"*\"]\n")
		for range 2 { // the second time, the policy is unchanged
			env.heddleFails(admin, 1, []string{"is stored, but failed on 1 of", worker.Name() + ": ", "not permitted"},
				"policy", "apply", network, file)
		}
		env.checkHTTPBlocked(admin, client, at)
		env.checkOutput(worker, "heddle status", "is blocked on this node")
		env.checkOutput(worker, "heddle doctor", "is blocked on this node")

		owner.Kill()
		env.heddle(admin, "policy", "apply", network, file)
		env.awaitHTTP(admin, client, at)
	}

	env.heddle(worker, "detach", "own-client")
	env.heddle(worker, "detach", "own-server")
	env.heddle(worker, "network", "rm", "own")
}
