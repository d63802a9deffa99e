import { createRoot } from "react-dom/client";

export const app = document.querySelector("#app");
export const items = Array.from({ length: 200 }, (_, id) => ({ id, name: `Item ${id}`, price: `${id % 7}.50` }));
export const load = (page) => fetch(`/api/${page}.json`).then((response) => response.json());
export const format = ({ name, price }) => `<div class="row"><b>${name}</b> <i>${price}</i></div>`;
export const render = (element) => createRoot(app).render(element);
export const Row = ({ item, ...props }) => (
  <div className="row" {...props}>
    <b>{item.name}</b> <i>{item.price}</i>
  </div>
);
