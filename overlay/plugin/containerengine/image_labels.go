package containerengine

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// ImageLabels returns the labels of an image.
func (c *Client) ImageLabels(ctx context.Context, id string) (map[string]string, error) {
	var image struct {
		Config struct{ Labels map[string]string }
	}
	err := c.call(ctx, http.MethodGet, "/images/"+url.PathEscape(id)+"/json", nil, &image)
	return image.Config.Labels, err
}

// controlLabels returns the sorted keys of the labels that configure heddle.
func controlLabels(labels map[string]string) (keys []string) {
	for key := range labels {
		if strings.HasPrefix(key, "heddle.") {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}

// ignoredLabels returns the labels to ignore for each endpoint in a network with a policy: the
// heddle.* labels that its container has inherited from the image. It also returns the containers
// for which that is known; the others are left for the next pass.
func (f *Follower) ignoredLabels(
	ctx context.Context, containers []Container, infos endpointInfos, local []overlay.Endpoint, report func(error),
) (ignored map[overlay.EndpointID][]string, known []Container) {
	labeled := map[string]Container{}
	for _, c := range containers {
		if len(controlLabels(c.Labels)) > 0 {
			labeled[c.ID] = c
		}
	}

	maps.DeleteFunc(f.imageLabels, func(id string, _ map[string]string) bool {
		return !slices.ContainsFunc(containers, func(c Container) bool { return c.Image == id })
	})
	if len(labeled) == 0 {
		return nil, containers
	}

	ignored = map[overlay.EndpointID][]string{}
	hasPolicy := f.networksWithPolicy()
	unknown := map[string]bool{} // by container ID
	for _, e := range local {
		c, ok := labeled[infos.of(e).container]
		if !ok || unknown[c.ID] || !hasPolicy[e.NetworkID] {
			continue
		}

		keys, err := f.inheritedLabels(ctx, c)
		switch {
		case overlay.KindOf(err) == overlay.NotFound:
			keys = controlLabels(c.Labels)
			report(fmt.Errorf(
				"ignoring the labels %s of container %s in network %s, which has a policy, because its image is gone and may have set them; recreate the container",
				overlay.Several(keys), c.Name, e.NetworkName))
		case err != nil:
			unknown[c.ID] = true
			report(fmt.Errorf("failed to read the labels of the image of container %s: %w", c.Name, err))
		case len(keys) > 0:
			report(fmt.Errorf(
				"ignoring the labels %s of container %s in network %s, which has a policy, because its image sets them; remove them from the image, and set them on the container if you need them",
				overlay.Several(keys), c.Name, e.NetworkName))
		}
		ignored[e.ID] = keys
	}

	known = slices.DeleteFunc(slices.Clone(containers), func(c Container) bool { return unknown[c.ID] })
	return ignored, known
}

// inheritedLabels returns the heddle.* labels that have the same value in a container and its image.
// The engine merges the two, so a label that the user has repeated counts as inherited too.
func (f *Follower) inheritedLabels(ctx context.Context, c Container) ([]string, error) {
	image, cached := f.imageLabels[c.Image]
	if !cached {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		var err error
		if image, err = f.ImageLabels(ctx, c.Image); err != nil {
			return nil, err
		}
		f.imageLabels[c.Image] = image
	}

	return slices.DeleteFunc(controlLabels(c.Labels), func(key string) bool {
		value, set := image[key]
		return !set || value != c.Labels[key]
	}), nil
}

// noteImageDiscovery records in infos which discovery labels a container may have from its image, and
// returns the containers for which that is known. It does so without a policy too, because the container
// can be connected to a network that has one at any time.
func (f *Follower) noteImageDiscovery(
	ctx context.Context, infos map[string]endpointInfo, containers []Container, report func(error),
) (known []Container) {
	for _, c := range containers {
		if err := f.noteImageDiscoveryOf(ctx, infos, c); err != nil {
			report(fmt.Errorf("failed to read the labels of the image of container %s: %w", c.Name, err))
			continue
		}
		known = append(known, c)
	}
	return known
}

func (f *Follower) noteImageDiscoveryOf(ctx context.Context, infos map[string]endpointInfo, c Container) (err error) {
	if !slices.ContainsFunc(zone.DiscoveryLabels, func(key string) bool { return c.Labels[key] != "" }) {
		return nil
	}

	for id, info := range infos {
		if info.container != c.ID {
			continue
		}
		if info.fromImage, err = f.inheritedLabels(ctx, c); overlay.KindOf(err) == overlay.NotFound {
			info.fromImage = zone.DiscoveryLabels
		} else if err != nil {
			return err
		}
		infos[id] = info
	}
	return nil
}

// addFromImageLabel sets zone.LabelFromImage. It displaces another label if necessary, so that an image
// cannot crowd it out.
func addFromImageLabel(labels map[string]string, inherited []string) {
	keys := slices.DeleteFunc(slices.Clone(zone.DiscoveryLabels), func(key string) bool {
		return labels[key] == "" || !slices.Contains(inherited, key)
	})
	if len(keys) == 0 {
		return
	}

	if len(labels) >= overlay.MaxLabels {
		others := withoutLabels(labels, []string{docker.LabelEndpoint})
		delete(labels, slices.MaxFunc(slices.Sorted(maps.Keys(others)), func(a, b string) int { return labelRank(a) - labelRank(b) }))
	}
	labels[zone.LabelFromImage] = strings.Join(keys, " ")
}

// networksWithPolicy returns the networks that have a policy.
func (f *Follower) networksWithPolicy() map[overlay.NetworkID]bool {
	all := map[overlay.NetworkID]bool{}
	for id, n := range f.networks.Networks() {
		if n.Policy != nil {
			all[id] = true
		}
	}
	return all
}

// withoutLabels returns labels without the given keys.
func withoutLabels(labels map[string]string, keys []string) map[string]string {
	if len(keys) > 0 {
		labels = maps.Clone(labels)
	}
	for _, key := range keys {
		delete(labels, key)
	}
	return labels
}
