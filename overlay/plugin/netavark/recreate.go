package netavark

import (
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
)

// Podman does not tell plugins that a network was removed. It does refuse to create a name twice, so a
// second request from the same host shows that the first network is gone.

// labelOrigin marks a network that only one host's Podman has. Its value is HOST/STATE/REQUEST: digests
// of that host, of what `heddle network update` could change, and of the requested settings.
const labelOrigin = "podman.origin"

func digest(values ...any) string {
	sum := sha256.Sum256(fmt.Appendln(nil, values...))
	return fmt.Sprintf("%x", sum[:6])
}

// originPrefix returns the value of labelOrigin up to REQUEST.
func originPrefix(host, name string, labels, options map[string]string) string {
	labels = maps.Clone(labels)
	delete(labels, labelOrigin)
	return digest(host) + "/" + digest(name, labels, options) + "/"
}

// withOrigin returns spec with labelOrigin, if the host is known and there is room for the label.
func withOrigin(spec overlay.NetworkSpec, host string) overlay.NetworkSpec {
	request := digest(spec.Driver, spec.IPv6, spec.Internal, spec.Encrypted, spec.Subnets)
	origin := originPrefix(host, spec.Name, spec.Labels, spec.Options) + request

	labels, err := overlay.Relabelled(spec.Labels, nil, map[string]string{labelOrigin: origin})
	if err == nil && host != "" {
		spec.Labels = labels
	}
	return spec
}

// supersedes reports whether a host's request replaces an existing network. It never does so at the
// cost of encryption, or of a setting that was made with heddle.
func supersedes(spec overlay.NetworkSpec, existing overlay.NetworkRow, host string) bool {
	origin := existing.Labels[labelOrigin]
	isOwnAndUnchanged := strings.HasPrefix(origin, originPrefix(host, existing.Name, existing.Labels, existing.Options))
	isProtected := existing.Policy != overlay.PolicySummary{} || !existing.Allow.IsZero() ||
		existing.Encrypted && !spec.Encrypted
	return isOwnAndUnchanged && !isProtected && origin != spec.Labels[labelOrigin]
}

// reuseOrReplace returns the network to use for a request whose name exists.
func reuseOrReplace(
	ctx context.Context, p plugin.Process, node plugin.Node, spec overlay.NetworkSpec, existing overlay.NetworkRow,
) (overlay.NetworkRow, error) {
	host, origin := hostIdentity(p), existing.Labels[labelOrigin]
	if isShared := origin != "" && !strings.HasPrefix(origin, digest(host)); isShared {
		u := overlay.NetworkUpdate{DropLabels: []string{labelOrigin}}
		if _, err := node.UpdateNetwork(ctx, string(existing.ID), u); err != nil {
			p.Warn(fmt.Sprintf(
				"the host that created network %s can replace it while it is empty (%v); to prevent that, run `heddle network update %[1]s --label-rm %[3]s` on a manager",
				spec.Name, err, labelOrigin))
		}
		return existing, nil
	}
	if !supersedes(spec, existing, host) {
		return existing, nil
	}

	if err := spec.ValidateNew(); err != nil {
		return existing, err
	}
	if err := node.RemoveNetwork(ctx, string(existing.ID)); err != nil {
		p.Warn(fmt.Sprintf("heddle network %s keeps its earlier settings: %v", spec.Name, err))
		return existing, nil
	}
	return node.CreateNetwork(ctx, spec)
}
