package main

import (
	"context"
	"strings"

	"github.com/spf13/pflag"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

func bandwidthFlags(fs *pflag.FlagSet, to *overlay.BandwidthUpdate) {
	trimmedFlag(fs, &to.In, "rate-in", "rate",
		"limit the bandwidth that the workload receives in each network, such as 50mbit, or unlimited", parseLimit)
	trimmedFlag(fs, &to.Out, "rate-out", "rate",
		"limit the bandwidth that the workload sends in each network, such as 10mbit, or unlimited", parseLimit)
}

func parseLimit(option, s string) (*overlay.Limit, error) {
	rate, err := overlay.ParseRate(option, s)
	return &overlay.Limit{Rate: rate}, err
}

// formatLimit returns a limit's rate, or "" if there is no limit.
func formatLimit(l overlay.Limit) string {
	if l.Rate == 0 {
		return ""
	}
	return l.Rate.String()
}

// updateBandwidth changes the limits of a local workload in one network, or in all if network is "".
// It returns the endpoints that it has changed, even after an error.
func updateBandwidth(
	ctx context.Context, cl *local.Client, name, network string, update overlay.BandwidthUpdate,
) (updated []overlay.AttachReply, err error) {
	all, err := cl.Endpoints(ctx, true)
	if err != nil {
		return nil, err
	}
	targets, err := endpointsToLimit(all, name, network)
	if err != nil {
		return nil, err
	}

	for _, e := range targets {
		reply, err := cl.Attach(ctx, overlay.AttachRequest{
			Name:      name,
			Network:   string(e.NetworkID),
			Connect:   true,
			Bandwidth: update,
		})
		if err != nil {
			return updated, err
		}
		updated = append(updated, reply)
	}
	return updated, nil
}

// endpointsToLimit returns a running workload's endpoint in one network, or in all if network is "".
func endpointsToLimit(all []overlay.Endpoint, name, network string) ([]overlay.Endpoint, error) {
	var own, byName, byID []overlay.Endpoint
	for _, e := range all {
		if e.Name != name || e.State == overlay.EndpointLost {
			continue
		}
		own = append(own, e)
		if network == "" || e.NetworkName == network {
			byName = append(byName, e)
		} else if strings.HasPrefix(string(e.NetworkID), network) {
			byID = append(byID, e)
		}
	}

	switch {
	case len(own) == 0:
		return nil, overlay.Errorf(overlay.NotFound, "workload %q is not running on this node; run the command on its node, which `heddle endpoint ls` shows", name)
	case own[0].Device != nil:
		return nil, overlay.Errorf(overlay.Invalid, "%s is a device, which cannot have bandwidth limits; limit the workloads that it connects to instead", name)
	case len(byName) == 0 && len(byID) != 1:
		return nil, overlay.Errorf(overlay.NotFound, "workload %s is not attached to network %q; `heddle endpoint ls --local` lists its networks", name, network)
	case len(byName) == 0:
		return byID, nil
	}
	return byName, nil
}
