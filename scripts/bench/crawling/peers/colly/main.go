// Colly in asynchronous mode, obeying robots.txt.
package main

import (
	"encoding/json"
	"log"
	"os"
	"strconv"
	"strings"

	"github.com/gocolly/colly/v2"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	urls := strings.Fields(string(must(os.ReadFile("urls.txt"))))
	site := urls[0][:strings.LastIndex(urls[0], "/")+1]
	rows := must(os.Create("rows.jsonl"))
	concurrency := must(strconv.Atoi(os.Args[2]))

	collector := colly.NewCollector(colly.Async())
	collector.IgnoreRobotsTxt = false
	collector.Limit(&colly.LimitRule{DomainGlob: "*", Parallelism: concurrency})
	collector.OnHTML("head > title", func(title *colly.HTMLElement) {
		json.NewEncoder(rows).Encode(map[string]string{"url": title.Request.URL.String(), "title": title.Text})
	})
	if os.Args[1] == "follow" {
		collector.OnHTML("a[href]", func(anchor *colly.HTMLElement) {
			link, _, _ := strings.Cut(anchor.Request.AbsoluteURL(anchor.Attr("href")), "#")
			if strings.HasPrefix(link, site) {
				anchor.Request.Visit(link)
			}
		})
	}

	// Visit blocks while it reads a host's robots.txt, so call it concurrently.
	slots := make(chan struct{}, concurrency)
	for _, url := range urls {
		slots <- struct{}{}
		go func() { collector.Visit(url); <-slots }()
	}
	for range concurrency {
		slots <- struct{}{}
	}
	collector.Wait()
}
