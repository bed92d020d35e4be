//go:build linux

package simcluster

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/oracle"
)

// markTables is the number that a node's mark is added to, for the routing table of its replies.
const markTables = 100000

// Publish gives the service an ingress port, so that the bystander forwards it. It returns the most
// routing rules that a reply from the worker's workloads passes on its way to an ingress node.
func (c *Cluster) Publish(ctx context.Context) (rulesPassed int, err error) {
	port := map[string]any{"proto": "tcp", "port": 8080, "target": 80, "mode": "ingress"}
	if err := c.createService(ctx, []map[string]any{port}); err != nil {
		return 0, err
	}

	if err := cluster.Eventually(ctx, patience, func(ctx context.Context) (err error) {
		if err := c.settle(ctx, c.Worker); err != nil {
			return err
		}
		rulesPassed, err = c.longestReply(ctx, c.Worker)
		return err
	}); err != nil {
		return 0, err
	}
	return rulesPassed, cluster.Eventually(ctx, patience, c.checkBackends)
}

// checkBackends returns an error unless the bystander's kernel can reach the service's backends.
func (c *Cluster) checkBackends(ctx context.Context) error {
	if err := c.settle(ctx, c.Bystander); err != nil {
		return err
	}
	endpoints, err := c.peers.endpoints(ctx)
	if err != nil {
		return err
	}

	// The backends were attached first, and MAC addresses are assigned in order.
	slices.SortFunc(endpoints, func(a, b oracle.Remote) int { return strings.Compare(a.MAC, b.MAC) })
	backendMACs := peerMACs + "00:00:"
	differences, err := oracle.CheckRemotes(c.Bystander, c.networkID, backendMACs, endpoints[:backends])
	for _, d := range differences {
		if strings.Contains(d, " lacks: ") { // it may have other endpoints too
			return errors.New(d)
		}
	}
	return err
}

// longestReply walks a host's routing rules with the mark of every other node, in both address
// families. It returns an error unless each walk ends at that node's table.
func (c *Cluster) longestReply(ctx context.Context, h *lab.Host) (most int, err error) {
	for _, family := range []string{"-4", "-6"} {
		out, err := h.Output(ctx, "ip", "-n", c.namespace(), family, "-json", "-N", "rule")
		if err != nil {
			return 0, err
		}
		var rules []rule
		if err := json.Unmarshal([]byte(out), &rules); err != nil {
			return 0, err
		}

		reached := 0
		for mark := range uint64(c.Nodes + 1) { // the nodes are numbered from 1
			if passed, table := walk(rules, mark); table == strconv.FormatUint(markTables+mark, 10) {
				most, reached = max(most, passed), reached+1
			}
		}
		if reached != c.Nodes-1 {
			return 0, fmt.Errorf("%s: `ip %s rule` leads to the tables of %d of %d nodes", h.Name(), family, reached, c.Nodes-1)
		}
	}
	return most, nil
}

// rule is a routing rule, as `ip -json -N rule` prints it.
type rule struct {
	Priority       int
	Fwmark, Fwmask string
	Iif            string
	Goto           int
	Table          string
}

// localTable holds the host's own addresses. It has no route for a reply, so the walk goes on.
const localTable = "255"

// walk returns how many rules the kernel evaluates for a packet from a workload with a mark, and the
// table at which it stops.
func walk(rules []rule, mark uint64) (passed int, table string) {
	next := 0 // the priority that the last goto named
	for _, r := range rules {
		if r.Priority < next {
			continue
		}
		passed++
		if !r.matches(mark) {
			continue
		}
		if r.Table != "" && r.Table != localTable {
			return passed, r.Table
		}
		next = r.Goto
	}
	return passed, ""
}

func (r rule) matches(mark uint64) bool {
	if r.Iif != "" { // those rules are for devices and egress IPs
		return false
	}
	if r.Fwmark == "" {
		return true
	}
	want, _ := strconv.ParseUint(r.Fwmark, 0, 32)
	mask, _ := strconv.ParseUint(cmp.Or(r.Fwmask, "0xffffffff"), 0, 32)
	return (mark^want)&mask == 0
}
