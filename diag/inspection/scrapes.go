package inspection

import (
	"context"
	"time"
)

// A scrape counts a problem once that has been listed for 10 seconds. These readings precede the next
// scrape by a little more, whether it comes after 30 or 60 seconds. Scrapes every 15 seconds need none.
const (
	followUps        = 3
	followUpInterval = 16 * time.Second
)

// BetweenScrapes calls read a few times after each scrape, unless another comes first, so that a new
// problem does not have to wait for two scrapes. It returns when ctx ends.
func BetweenScrapes(ctx context.Context, scraped <-chan struct{}, read func()) {
	ticker := time.NewTicker(followUpInterval)
	defer ticker.Stop()

	for left := 0; ; {
		if left == 0 {
			ticker.Stop()
		}
		select {
		case <-ctx.Done():
			return
		case <-scraped:
			left = followUps
			ticker.Reset(followUpInterval)
		case <-ticker.C:
			left--
			read()
		}
	}
}
