package containerengine

import (
	"context"
	"net/http"
	"net/url"
	"strconv"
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
	if minor, err := strconv.Atoi(strings.TrimPrefix(v.API, "1.")); minor >= loopbackIPv6Minor || err != nil {
		return false, err
	}
	var r struct {
		HostConfig struct{ Sysctls map[string]string }
	}
	if err := c.call(ctx, http.MethodGet, "/containers/"+url.PathEscape(id)+"/json", nil, &r); err != nil {
		return false, err
	}
	for name := range r.HostConfig.Sysctls {
		if strings.HasSuffix(name, "disable_ipv6") {
			return false, nil
		}
	}
	return true, nil
}
