import { createApp, h } from "vue";
import { RecycleScroller } from "vue-virtual-scroller";
import "vue-virtual-scroller/index.css";
import { app, items } from "./shared.jsx";

const row = ({ item }) => h("div", { class: "row" }, [h("b", item.name), h("i", item.price)]);
createApp(() => h(RecycleScroller, { items, itemSize: 30, style: "height: 500px" }, { default: row })).mount(app);
