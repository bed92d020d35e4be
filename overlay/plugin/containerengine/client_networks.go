package containerengine

import (
	"context"
	"net/http"
	"net/netip"
	"net/url"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// Network is one of the engine's networks.
type Network struct {
	ID      string `json:"Id"`
	Name    string
	Driver  string
	Options map[string]string
	Labels  map[string]string
	IPAM    struct {
		Driver string
		Config []struct{ Subnet, IPRange string }
	}

	// Containers is keyed by container ID. Only Client.Network sets it.
	Containers map[string]struct{ EndpointID, Name string }

	mapsTo overlay.NetworkID // according to the driver; see Follower.engineNetworks
}

// isMirror reports whether a network was created for an existing heddle network.
func (n Network) isMirror() bool { return n.Options[docker.OptionID] != "" }

// Networks lists the engine's networks.
func (c *Client) Networks(ctx context.Context) (all []Network, err error) {
	err = c.call(ctx, http.MethodGet, "/networks", nil, &all)
	return all, err
}

// Network returns a network with its containers, including those that are still starting.
func (c *Client) Network(ctx context.Context, id string) (n Network, err error) {
	err = c.call(ctx, http.MethodGet, "/networks/"+url.PathEscape(id), nil, &n)
	return n, err
}

// LacksNetwork reports whether the engine confirms that it does not have a network.
func (c *Client) LacksNetwork(ctx context.Context, id string) bool {
	ctx, cancel := context.WithTimeout(ctx, shortTimeout)
	defer cancel()
	_, err := c.Network(ctx, id)
	return overlay.KindOf(err) == overlay.NotFound
}

// CreateNetwork creates an engine network that maps to a heddle network, and returns its ID in the
// engine.
func (c *Client) CreateNetwork(ctx context.Context, n overlay.Network) (string, error) {
	var created Network
	err := c.call(ctx, http.MethodPost, "/networks/create", networkRequestFor(n), &created)
	return created.ID, err
}

type networkRequest struct {
	Name, Driver                                     string
	CheckDuplicate, Internal, EnableIPv4, EnableIPv6 bool
	ConfigOnly                                       bool `json:",omitempty"`
	IPAM                                             ipamRequest
	Options, Labels                                  map[string]string
}

type ipamRequest struct {
	Driver  string
	Options map[string]string
	Config  []poolRequest
}

type poolRequest struct {
	Subnet  netip.Prefix
	Gateway netip.Addr
	IPRange netip.Prefix `json:",omitzero"`
}

func networkRequestFor(n overlay.Network) networkRequest {
	options := map[string]string{docker.OptionID: string(n.ID)}
	r := networkRequest{
		Name:           n.Name,
		Driver:         Driver,
		CheckDuplicate: true,
		Internal:       n.Internal,
		EnableIPv4:     n.IPv4,
		EnableIPv6:     n.IPv6,
		IPAM:           ipamRequest{Driver: Driver, Options: options},
		Options:        options,
		Labels:         userLabels(n.Labels),
	}
	for _, s := range n.Subnets {
		r.IPAM.Config = append(r.IPAM.Config, poolRequest{Subnet: s.Prefix, Gateway: s.Gateway, IPRange: s.Range})
	}
	return r
}

// RemoveNetwork removes a network. It succeeds if the network does not exist.
func (c *Client) RemoveNetwork(ctx context.Context, id string) error {
	err := c.call(ctx, http.MethodDelete, "/networks/"+url.PathEscape(id), nil, nil)
	if overlay.KindOf(err) == overlay.NotFound {
		return nil
	}
	return err
}
