//go:build linux

package membership

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
)

// The limits belong to the container's user namespace, so they affect no other test.
func TestNodeWithoutInotify(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	inside := startContainerHost(env, h)

	env.Must(h.Run(t.Context(), inside("sh", "-ec", `
		heddle network create net --driver bridge
		for limit in watches instances; do
			echo 0 > /proc/sys/user/max_inotify_$limit
			heddle attach $limit --network net
			heddle run --network net -- getent hosts $limit
		done
		heddle detach watches && heddle detach instances && heddle network rm net`)...))
}
