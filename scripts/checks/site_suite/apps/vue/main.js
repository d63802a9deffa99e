import { createApp, h } from "vue";
import { createRouter, createWebHistory, RouterLink, RouterView } from "vue-router";

const routes = [
  { path: "/", component: () => import("./List.vue") },
  { path: "/items/:id", component: () => import("./Item.vue"), props: true },
];
createApp(() => [h("nav", h(RouterLink, { to: "/" }, () => "Shop")), h(RouterView)])
  .use(createRouter({ history: createWebHistory(), routes }))
  .mount("#app");
