import InfiniteScroll from "infinite-scroll";
import { app, format } from "./shared.jsx";

app.insertAdjacentHTML("afterend", '<style>.row { height: 60px }</style><footer style="height: 1200px">Terms</footer>');
var list = new InfiniteScroll(app, {
  path: () => `/api/${list?.loadCount ?? 0}.json`,
  responseBody: "json",
  history: false,
  checkLastPage: false,
});
list.on("load", ({ items }) => {
  app.insertAdjacentHTML("beforeend", items.map(format).join(""));
  list.canLoad = items.length > 0;
});
list.loadNextPage();
