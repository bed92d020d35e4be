//go:build linux

package security

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// `policy apply` fails if a node's kernel refuses the policy, and that node passes no traffic until it
// succeeds. Here the kernel refuses because another process owns the table.
func TestPolicyThatTheKernelRefuses(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	m, worker := env.Host(1), env.Host(2)
	env.Heddle(m, "network", "create", "net")
	env.Heddle(worker, "network", "create", "own", "-d", "bridge")

	for network, admin := range map[string]*lab.Host{"net": m, "own": worker} {
		client := network + "-client"
		env.Attach(admin, client, network)
		server := env.Attach(worker, network+"-server", network)
		env.ServeIn(worker, server.Name)
		at := server.IPv4.Addr().String()

		var rows []cluster.Network
		env.HeddleJSON(admin, &rows, "network", "inspect", network)
		nft := "ip netns exec " + rows[0].Namespace + " nft"
		owner, err := worker.Start(lab.Command{Args: []string{"sh", "-c", "mkfifo /run/" + network +
			"; exec 3<>/run/" + network + "; echo 'add table bridge heddle-policy { flags owner; }' >&3; exec " + nft + " -i <&3"}})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { owner.Kill() })
		env.AwaitShell(worker, nft+" list table bridge heddle-policy")

		const file = "/run/policy.toml"
		env.WriteFile(admin, file, "[[allow]]\nfrom = [\"*\"]\nto = [\"*\"]\n")
		for range 2 { // the second time, the policy is unchanged
			env.HeddleFails(admin, 1, []string{"is stored, but failed on 1 of", worker.Name() + ": ", "not permitted"},
				"policy", "apply", network, file)
		}
		env.CheckHTTPBlocked(admin, client, at)
		env.CheckOutput(worker, "heddle status", "is blocked on this node")
		env.CheckOutput(worker, "heddle doctor", "is blocked on this node")

		owner.Kill()
		<-owner.Done() // its table goes with it
		env.Heddle(admin, "policy", "apply", network, file)
		env.AwaitHTTP(admin, client, at)
	}

	env.Heddle(worker, "detach", "own-client")
	env.Heddle(worker, "detach", "own-server")
	env.Heddle(worker, "network", "rm", "own")
}
