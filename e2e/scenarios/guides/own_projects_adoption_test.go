//go:build linux

package guides

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/harness"
)

const (
	portGap        = "they close for up to 11 s on n1"
	connectionsGap = "breaks their connections to each other"
	subnetGap      = "old and new ones cannot reach each other, even after a failed rollout"
)

// A project that Compose runs on a bridge adopts the switch with its data.
//
//heddle:tier release
func TestAdoptionFromBridge(t *testing.T) {
	const subnet = "networks: {default: {ipam: {config: [{subnet: 172.28.0.0/24}]}}}\n"
	t.Run("default", func(t *testing.T) {
		p := startBridgeProject(t, "")
		p.checkAdoption(p.checkFailedAdoption, portGap, connectionsGap)
	})
	t.Run("new subnet", func(t *testing.T) {
		p := startBridgeProject(t, subnet)
		p.edit("compose.yaml", "172.28.", "172.29.")
		p.checkAdoption(p.checkFailedAdoption, portGap)
	})

	// No container can be in both networks, so the site is down from a failure until the next rollout.
	t.Run("same subnet", func(t *testing.T) {
		p := startBridgeProject(t, subnet)
		p.checkAdoption(func() { p.failAdoption("feeds-app-1 cannot reach the new containers") }, portGap, subnetGap)

		t.Log("the old bridge does not take the replies to outbound connections")
		p.CheckOutput(p.nodes[0], fmt.Sprintf("docker exec feeds-db-1 nc -w 3 %s 22", p.nodes[1].Addr()), "SSH-")
	})
}

// startBridgeProject runs a project with Compose on n1. It then adds the hosts to the file, and the lines that a rollout prints.
func startBridgeProject(t *testing.T, networks string) ownProject {
	p := startOwnProject(t, "feeds")
	p.add(networks)
	p.copyTo(p.nodes[0])
	p.WriteFile(p.nodes[0], p.dir()+"/compose.yaml", p.read("compose.yaml"))
	p.Sh(p.nodes[0], "cd "+p.dir()+" && docker compose up -d --wait")
	p.AwaitPrints(p.client, curlCategories(p.nodes[0]), "All")

	p.add("x-heddle: {hosts: [n1, n2]}\n")
	p.paste(p.rollOut(1, "--strict --dry-run", "cannot resolve db", "x-heddle: {stack: true}"))
	return p
}

// A file with the lines that earlier versions printed in place of the switch, keeps its containers, and adopts the switch.
//
//heddle:tier release
func TestAdoptionFromPastedFile(t *testing.T) {
	t.Run("bridge", func(t *testing.T) {
		p := startPastedProject(t, "feeds")
		p.paste(p.rollOut(1, "--dry-run", "cannot create feeds_default"))
		p.checkAdoption(p.checkFailedAdoption, portGap)
	})
	t.Run("stack", func(t *testing.T) {
		p := startPastedProject(t, "stack")
		p.checkAdoption(p.checkFailedAdoption, portGap)
		p.checkRow(p.nodes...)
	})
}

// startPastedProject deploys a file with the lines of commit 03ebd786 with the latest release. It then adds the switch to the file.
func startPastedProject(t *testing.T, name string) ownProject {
	binary := harness.Release(t)
	p := startOwnProject(t, name)
	old := p
	old.heddle = binary
	old.add("x-heddle: {hosts: [n1, n2]}\n")
	old.add(old.read("pasted.yaml"))
	old.rollOut(0, "--strict")

	before := p.containers()
	p.rollOut(0, "--strict", "plan: no changes", "n1: db: unchanged", "n1: proxy: unchanged", "n2: app: unchanged")
	p.checkContainers(before)
	p.edit("compose.yaml", "x-heddle: {hosts: [n1, n2]}\n", stackSwitch)
	return p
}

// checkAdoption deploys a file that has just got the switch, first with a mistake. The plan must announce the gaps.
func (p ownProject) checkAdoption(fail func(), gaps ...string) {
	first := p.nodes[0]
	inDatabase := "docker exec -u 0 $(docker ps -qf label=com.docker.compose.service=db) "
	p.addRow()
	p.Sh(first, inDatabase+"touch /backups/kept")
	p.rollOut(1, "--strict", gaps...)

	p.T.Log("a failed adoption")
	fail()

	p.T.Log("the adoption")
	p.checkGap(func() { p.rollOut(0, "", "n2: app: done") })
	p.checkRow(first)
	p.Sh(first, inDatabase+"test -e /backups/kept")
	p.rollOut(0, "--strict", "plan: no changes")
}

// failAdoption deploys an application that cannot start.
func (p ownProject) failAdoption(words ...string) {
	p.edit("compose.yaml", ":secret@", ":wrong@")
	p.checkGap(func() { p.rollOut(1, "", append(words, "password authentication failed")...) })
	p.edit("compose.yaml", ":wrong@", ":secret@")
}

// checkFailedAdoption checks that the old application and proxy still serve the data.
func (p ownProject) checkFailedAdoption() {
	p.failAdoption()
	p.checkRow(p.nodes[0])
}

// checkGap checks that a change closes the port of n1 for no longer than the plan says. It also logs how long the proxy had no application.
func (p ownProject) checkGap(change func()) {
	load := p.startLoad(p.nodes[0])
	change()
	sent := len(load.Clients[0].Lines())
	load.Await("a request ends after the change", func(results []string) bool { return len(results) > sent })
	load.Stop("ok", "refused", "failed")

	var closed, unserved time.Duration
	for _, result := range load.Clients[0].Lines() {
		if strings.Contains(result, " failed 50") {
			unserved += time.Second / ownRate
		} else if !strings.Contains(result, " ok ") {
			closed += time.Second / ownRate
		}
	}
	p.T.Logf("the port was closed for %v, and responded with errors for %v", closed, unserved)
	const announced, slack = 11 * time.Second, 4 * time.Second // for a busy machine
	if closed > announced+slack {
		p.T.Errorf("the port was closed for longer than %v", announced)
	}
}
