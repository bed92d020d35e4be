package containerengine

import (
	"context"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// The driver's calls do not name their container, and Docker's API is closed while it starts containers
// at boot.

// containerIn returns the ID of the container whose network namespace is at a path, or "". Since Docker
// 28, a container's first process waits there during the join, and the ID is in the name of its cgroup.
func containerIn(sandbox string) string {
	namespace, err := os.Stat(sandbox)
	if err != nil {
		return ""
	}

	var cgroups []byte
	for _, process := range processes() {
		if other, err := os.Stat(process + "/ns/net"); err == nil && os.SameFile(namespace, other) {
			content, _ := os.ReadFile(process + "/cgroup") // it may have exited
			cgroups = append(cgroups, content...)
		}
	}
	own, _ := os.ReadFile("/proc/self/cgroup")
	return onlyContainerID(string(cgroups), string(own))
}

var containerID = regexp.MustCompile(`\b[0-9a-f]{64}\b`)

// onlyContainerID returns the one ID in the names of cgroups, apart from those around the daemon's own.
// A running container may have a sidecar, or name cgroups itself, so several IDs prove nothing.
func onlyContainerID(cgroups, own string) string {
	ids := slices.DeleteFunc(containerID.FindAllString(cgroups, -1), func(id string) bool { return strings.Contains(own, id) })
	if ids = slices.Compact(ids); len(ids) != 1 {
		return ""
	}
	return ids[0]
}

var errSilent = overlay.Errorf(overlay.Unavailable, "Docker does not respond while it starts")

// identify asks the engine for the container and the network of a joining endpoint. The container cannot
// be inspected meanwhile, but the network lists the endpoint under the container's name.
func (f *Follower) identify(ctx context.Context, j docker.Joining) (Container, Network, error) {
	if f.presence.isSilent() {
		return Container{}, Network{}, errSilent
	}
	ctx, cancel := context.WithTimeout(ctx, shortTimeout)
	defer cancel()

	n, err := f.Network(ctx, j.NetworkID)
	if err != nil {
		return Container{}, n, err
	}
	for _, e := range n.Containers {
		if e.EndpointID != j.EndpointID {
			continue
		}
		if c, found, err := f.inventory.peek(ctx, "name", e.Name); found || err != nil {
			return c, n, err
		}
	}
	return Container{}, n, overlay.Errorf(overlay.Unavailable, "Docker lists no container for endpoint %.12s", j.EndpointID)
}
