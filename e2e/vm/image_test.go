//go:build linux

package vm_test

import (
	"context"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/vm"
)

// The daemon runs in a container, using the commands in docs/installing.md. It attaches workloads
// on the host, and they stay connected across a restart of the container. A privileged container
// needs every capability, so the host is a virtual machine.
//
//heddle:tier release
func TestDaemonInContainer(t *testing.T) {
	env := ownHosts(t, vm.Config{Hosts: 1, Bare: true, Files: addReleases})
	h := env.Hosts()[0]
	env.startDocker(h)
	page, err := os.ReadFile("../../docs/installing.md")
	if err != nil {
		t.Fatal(err)
	}
	lines := regexp.MustCompile(`(?m)^    ((?:docker load|docker run|echo .docker-plugin)(?:.*\\\n)*.*)$`).FindAllStringSubmatch(string(page), -1)
	if len(lines) != 3 {
		t.Fatalf("the page has %d lines for Docker, want 3", len(lines))
	}
	file := env.run(h, "sh", "-c", "basename "+newRelease+"/*_image_amd64.tar")
	version := strings.TrimSuffix(strings.TrimPrefix(file, "heddle_"), "_image_amd64.tar")
	for _, line := range lines {
		command := strings.ReplaceAll(line[1], "heddle:0.1.0", "heddle:"+strings.ReplaceAll(version, "+", "-"))
		env.run(h, "sh", "-ec", "cd "+newRelease+"\n"+strings.ReplaceAll(command, "0.1.0", version))
	}
	heddle := func(args ...string) string {
		t.Helper()
		return env.run(h, append([]string{"docker", "exec", "heddle", "heddle"}, args...)...)
	}
	responds := func(ctx context.Context) error { return h.Run(ctx, "docker", "exec", "heddle", "heddle", "status") }
	env.waitFor("the daemon responds", responds)
	env.run(h, "test", "!", "-e", "/run/docker/plugins/heddle.sock")
	heddle("network", "create", "-d", "bridge", "own")
	for _, name := range []string{"a", "b"} {
		heddle("attach", name, "--network", "own")
	}
	reach := func() {
		t.Helper()
		addr := heddle("endpoint", "ls", "--local", "--filter", "name=b", "--format", "{{.IPv4}}")
		addr, _, _ = strings.Cut(addr, "/")
		env.run(h, probeInWorkload("a", "ping", "-w", "15s", addr)...)
	}
	reach()
	env.run(h, "docker", "restart", "heddle")
	env.waitFor("the daemon responds again", responds)
	reach()
	heddle("detach", "a")
	heddle("detach", "b")
	heddle("network", "rm", "own")
}
