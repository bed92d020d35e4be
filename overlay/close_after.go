package overlay

import "time"

// LabelCloseAfter is the network label that applies [Policy].CloseAfter to all endpoints. Older builds ignore it.
const LabelCloseAfter = "heddle.close-after"

// CloseAfter returns the value of LabelCloseAfter, or 0 if it is not set or is invalid.
func (s NetworkSpec) CloseAfter() time.Duration {
	d, _ := parseCloseAfter(s.Labels)
	return d
}

// ValidateCloseAfter checks the value of LabelCloseAfter, if it is set.
func ValidateCloseAfter(labels map[string]string) error {
	_, err := parseCloseAfter(labels)
	return err
}

func parseCloseAfter(labels map[string]string) (time.Duration, error) {
	value, ok := labels[LabelCloseAfter]
	if !ok {
		return 0, nil
	}
	d, err := time.ParseDuration(value)
	if err != nil || d != 0 && (d < minCloseAfter || d > maxCloseAfter) {
		return 0, Errorf(Invalid, "invalid label %s=%.60q: use 0, or a duration between 5s and 24h, such as 30s", LabelCloseAfter, value)
	}
	return d, nil
}
