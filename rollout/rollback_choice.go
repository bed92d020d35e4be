package rollout

import (
	"errors"
	"fmt"
	"slices"
	"time"
)

// This file decides which images a rollback restores.

// creationError is how much newer than it is a container may seem. See docker.since.
const creationError = time.Second

// imageHistory is what one host knows about the image of one service.
type imageHistory struct {
	instance            *service
	service, host, name string
	isBuilt             bool // so the hosts' images differ

	current, previous dockerImage
	mark              mark      // the zero value if there is none
	created           time.Time // of the service's newest container
}

// updated returns the ID of the image to leave, even if a rollback has already moved its tag.
func (h imageHistory) updated() string {
	if h.current.ID == h.previous.ID {
		return h.mark.imageID
	}
	return h.current.ID
}

// chooseRollback returns the histories whose previous image is to be restored: those of the last update or, if the
// services are named, of the last update of each. It returns the same after some of them have been restored.
func chooseRollback(all []imageHistory, areNamed bool) (chosen []imageHistory, err error) {
	var last int64
	lastOf := map[string]int64{}
	for _, h := range all {
		last, lastOf[h.name] = max(last, h.mark.time), max(lastOf[h.name], h.mark.time)
	}
	marked := slices.DeleteFunc(slices.Clone(all), func(h imageHistory) bool {
		return h.mark.time != lastOf[h.name] || !areNamed && h.mark.time != last
	})

	hasBegun := slices.ContainsFunc(marked, func(h imageHistory) bool { return h.previous.ID != "" && h.current.ID == h.previous.ID })
	isOutdated := slices.ContainsFunc(all, func(h imageHistory) bool { return h.created.Sub(time.UnixMilli(last)) > creationError })
	if !areNamed && (last == 0 || isOutdated && !hasBegun) {
		return nil, errors.New("cannot roll back, because the hosts have no record that the last update changed an image; run the rollout with the earlier file, or name the services whose images to roll back")
	}

	var problems []error
	for _, h := range all {
		// An update may have reached the hosts in several runs, as with --hosts.
		i := slices.IndexFunc(marked, func(m imageHistory) bool { return m.name == h.name })
		if i < 0 || h.mark.time != marked[i].mark.time && !h.hasUpdateOf(marked[i]) {
			continue
		}
		if err := h.checkWayBack(marked[i]); err != nil {
			problems = append(problems, fmt.Errorf("%s: %s: %w", h.host, h.service, err))
		}
		h.mark.time = marked[i].mark.time
		chosen = append(chosen, h)
	}
	return chosen, errors.Join(problems...)
}

func (h imageHistory) hasUpdateOf(other imageHistory) bool {
	return h.current.equals(other.current) && !h.current.equals(other.previous)
}

// checkWayBack returns an error unless the host can return to the same version as another.
func (h imageHistory) checkWayBack(other imageHistory) error {
	isSameUpdate := h.mark.time != 0 && h.mark.time == other.mark.time
	switch {
	case h.mark.isFinal:
		return fmt.Errorf("cannot roll back %s, because the previous image had another name or tag, or was not kept; run the rollout with the earlier file", h.name)
	case h.previous.ID == "":
		return fmt.Errorf("cannot roll back %s, because the host has no previous image of that name; run the rollout with a file that names the earlier image", h.name)
	case h.mark.imageID != "" && h.mark.imageID != h.updated() && h.mark.imageID != h.previous.ID:
		return fmt.Errorf("cannot roll back %s, because its tag has moved since the last rollout; run the rollout with a file that names the earlier image", h.name)
	case !isSameUpdate && !h.isBuilt && other.previous.ID != "" && !h.previous.equals(other.previous):
		return fmt.Errorf("cannot roll back %s, because its previous image differs from that on %s; roll back each host with --hosts, or name the earlier image in the file", h.name, other.host)
	}
	return nil
}
