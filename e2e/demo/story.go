//go:build linux

package main

import (
	"context"
	"fmt"
	"os"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// workDir is where the commands run. Each host has its own.
const workDir = "/etc/heddle"

const policy = `allow = [
  { from = ["outside", "host", "*"], to = "tag:web", ports = "80/tcp" },
  { from = "tag:web", to = "tag:db", ports = "5432/tcp" },
]
`

type story struct {
	console
	cluster    *cluster.Cluster
	n1, n2, n3 *lab.Host
}

func tellStory(ctx context.Context, c *cluster.Cluster, withPolicy bool) error {
	s := story{console{ctx: ctx}, c, c.Host(1), c.Host(2), c.Host(3)}
	chapters := []func(){s.join, s.names, s.service}
	if withPolicy {
		chapters = append(chapters, s.policy, s.trace)
	}
	for _, chapter := range append(chapters, s.loseLeader) {
		if chapter(); s.err != nil {
			return s.err
		}
	}
	return nil
}

func (s *story) join() {
	s.heading("One command joins a host to the cluster")
	joinCommand := s.run(s.n1, "heddle init -q", prints(`^heddle join .*$`))
	s.create(s.n2, joinCommand)
	s.create(s.n3, joinCommand)
	s.await(s.n1, "heddle node promote n2 n3", prints("n3 .* manager"))
}

func (s *story) names() {
	s.heading("Workloads on different hosts share a network, and find each other by name")
	s.create(s.n1, "heddle network create shop")
	s.await(s.n3, "heddle attach db --network shop --tag db", outcome{})
	s.background(s.n3, "ip netns exec db serve -port 5432 -text 'db on n3'")
	s.await(s.n1, "heddle attach guest --network shop", outcome{})
	s.await(s.n1, "ip netns exec guest fetch http://db:5432", prints("^db on n3"))
}

func (s *story) service() {
	s.heading("A service load-balances across its backends, and every host publishes its port")
	s.create(s.n1, "heddle service create web --network shop --port 80 --publish 8080:80")
	for i, h := range []*lab.Host{s.n1, s.n2} {
		s.await(h, fmt.Sprintf("heddle attach web%d --network shop --service web --tag web", i+1), outcome{})
		s.background(h, fmt.Sprintf("ip netns exec web%d serve -text 'web%[1]d on %s'", i+1, h.Name()))
	}
	s.await(s.n1, "fetch http://n3:8080 && fetch http://n3:8080", prints(`web1.*\nweb2|web2.*\nweb1`))
}

func (s *story) policy() {
	s.heading("A policy lets only the web servers reach the database")
	s.do(func() error { return os.WriteFile(s.n1.Path(workDir+"/policy.toml"), []byte(policy), 0o644) })
	s.run(s.n1, "cat policy.toml", prints("tag:db"))
	s.await(s.n1, "heddle policy apply shop policy.toml", outcome{})
	s.run(s.n1, "ip netns exec web1 fetch http://db:5432", prints("^db on n3"))
	s.run(s.n1, "ip netns exec guest fetch -timeout 1s http://db:5432", failsWith("(?i)timeout|deadline"))
}

func (s *story) trace() {
	s.heading("heddle trace explains why")
	s.await(s.n1, "heddle trace guest db --port 5432 2>&1 | head -n 5", prints("denied: no rule allows it"))
}

func (s *story) loseLeader() {
	s.heading("The Raft leader dies while a client sends requests to port 8080 of every host")
	leader := s.awaitLeader(s.n1, nil)
	survivor := s.n2
	if leader == survivor {
		survivor = s.n3
	}
	if s.err != nil {
		return
	}

	stopRequests := startRequests(s.ctx, s.cluster)
	s.run(leader, fmt.Sprint("kill -9 ", leader.Daemon().PID(), "    # the daemon"), outcome{})
	s.awaitLeader(survivor, leader)
	s.await(survivor, "heddle node ls --format '{{.Name}} {{.ManagerStatus}}'", prints(leader.Name()+" Unreachable"))
	s.create(survivor, "heddle network create staging")
	s.do(func() error { return leader.StartDaemon() })
	s.awaitLeader(leader, nil)

	sent, err := stopRequests()
	s.do(func() error { return err })
	s.say("A new leader accepted that change, and %s's daemon is back. All %d requests succeeded.", leader.Name(), sent)
}

// awaitLeader waits until a host knows a leader other than dead, and all other managers have a vote.
func (s *story) awaitLeader(ask, dead *lab.Host) (leader *lab.Host) {
	check := func(ctx context.Context) (err error) {
		var nodes []cluster.Node
		if err := s.cluster.JSON(ctx, ask, &nodes, "node", "ls", "--format", "json"); err != nil {
			return err
		}
		for _, n := range nodes {
			votes := n.ManagerStatus == "Leader" || n.ManagerStatus == "Reachable"
			if isDead := dead != nil && n.Name == dead.Name(); votes == isDead {
				return fmt.Errorf("the manager %s is still %s", n.Name, n.ManagerStatus)
			}
		}
		leader, err = s.cluster.Leader(ctx, ask)
		return err
	}
	s.do(func() error { return cluster.Eventually(s.ctx, patience, check) })
	return leader
}
