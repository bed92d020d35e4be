package rollout

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"time"
)

// This file records which images the last update has changed, as tags on the new images. See
// docs/dev/decisions/0115-a-placeholder-is-the-way-back.md.

// updateState is what a rollout records for a rollback, and what a rollback has chosen.
type updateState struct {
	movedTags sync.Map // its keys are of type movedTag
	endedAt   int64    // see mark.time

	isRollback bool
	reverted   map[*service]imageHistory
}

// movedTag is an image name whose previous image a host has kept.
type movedTag struct {
	host *host
	name string
}

// mark says that an update has deployed an image.
type mark struct {
	key     string // see markKey
	time    int64  // the end of the update in Unix milliseconds, which is the same on all hosts
	isFinal bool   // the kept image is not the one that it has replaced
	imageID string
}

// markKey stands for the image's name, which a tag cannot contain.
func (s *service) markKey() string { return fmt.Sprintf("%.6x", sha256.Sum256([]byte(s.Image))) }

var markTag = regexp.MustCompile(`^(?:localhost/|docker\.io/library/)?(heddle-update:.*-([0-9a-f]{12})-(\d+)(-final)?)$`)

func (m mark) tag(project string) string {
	tag := fmt.Sprintf("heddle-update:%.90s-%s-%d", project, m.key, m.time)
	if m.isFinal {
		tag += "-final"
	}
	return tag
}

// parseMark reports false unless the tag is a mark of the project.
func parseMark(project, tag string) (m mark, isMark bool) {
	parts := markTag.FindStringSubmatch(tag)
	if parts == nil {
		return m, false
	}
	m.key, m.isFinal = parts[2], parts[4] != ""
	m.time, _ = strconv.ParseInt(parts[3], 10, 64) // the comparison fails too
	return m, m.tag(project) == parts[1]
}

// marks returns the project's marks, the newest first, and among those the final ones.
func (h *host) marks(ctx context.Context) (marks []mark, err error) {
	var images []dockerImage
	err = h.docker.get(ctx, "/images/json", &images)
	for _, image := range images {
		for _, tag := range image.RepoTags {
			if m, isMark := parseMark(h.project.Name, tag); isMark {
				m.imageID = image.ID
				marks = append(marks, m)
			}
		}
	}
	slices.SortFunc(marks, func(a, b mark) int { return cmp.Or(cmp.Compare(b.time, a.time), cmp.Compare(b.tag(""), a.tag(""))) })
	return marks, err
}

// replacedContainer returns a container with another image that the finished update has replaced, or the zero value.
func (s *service) replacedContainer() container {
	i := slices.IndexFunc(s.before, func(c container) bool { return c.imageID != s.image.ID && c.isServer() })
	if i < 0 || !s.isDone || s.Replicas() == 0 {
		return container{}
	}
	return s.before[i]
}

// markUpdate replaces the marks of the update before this one. An update that has failed, or has changed only settings,
// leaves none, so that a rollback does not undo an older one in its place.
func (h *host) markUpdate(ctx context.Context) error {
	h.endedAt = cmp.Or(h.endedAt, time.Now().UnixMilli())
	var marks []mark
	for _, s := range h.services {
		_, wasMoved := h.movedTags.Load(movedTag{h, s.Image})
		hadContainer := slices.ContainsFunc(h.found, func(c listedContainer) bool { return c.Labels[labelService] == s.Name })
		old := s.replacedContainer()
		if s.wanted().IsJob || s.image.ID == "" || old.ID == "" && (!wasMoved || !hadContainer) {
			continue
		}
		kept, _ := h.docker.image(ctx, s.keptTag())
		isFinal := old.ID != "" && !slices.ContainsFunc(s.before, func(c container) bool { return c.imageID == kept.ID })
		marks = append(marks, mark{key: s.markKey(), time: h.endedAt, isFinal: isFinal, imageID: s.image.ID})
	}
	if isUpdate := h.isDeploying.Load() && slices.ContainsFunc(h.rollout.services(), (*service).creates); !isUpdate && marks == nil {
		return nil
	}

	older, err := h.marks(ctx)
	for _, m := range marks {
		err = cmp.Or(err, h.docker.tag(ctx, m.imageID, m.tag(h.project.Name)))
	}
	for _, m := range older {
		h.docker.removeUnusedImage(ctx, m.tag(h.project.Name))
	}
	return err
}
