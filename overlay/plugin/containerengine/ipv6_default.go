package containerengine

import (
	"context"
	"strings"
)

// loopbackIPv6Minor is the API version of Docker 26, the first that leaves IPv6 enabled.
const loopbackIPv6Minor = 45

// DisablesIPv6ByDefault reports whether the engine disables IPv6 in a container that has no IPv6
// network, without the user having requested that.
func (c *Client) DisablesIPv6ByDefault(ctx context.Context, id string) (bool, error) {
	v, err := c.Version(ctx)
	if err != nil || v.Podman {
		return false, err
	}
	if minor, err := v.minor(); err != nil || minor >= loopbackIPv6Minor {
		return false, err
	}

	var details struct {
		HostConfig struct{ Sysctls map[string]string }
	}
	if err := c.inspectContainer(ctx, id, &details); err != nil {
		return false, err
	}
	for name := range details.HostConfig.Sysctls {
		if strings.HasSuffix(name, "disable_ipv6") {
			return false, nil
		}
	}
	return true, nil
}
