<script setup>
import { onMounted, ref } from "vue";

const { id } = defineProps(["id"]);
const item = ref();
const seller = ref();
onMounted(async () => {
  item.value = await (await fetch(`/api/items/${id}.json`)).json();
  seller.value = await (await fetch(item.value.seller)).json();
});
</script>

<template>
  <main v-if="item"><h1>{{ item.title }}</h1><p>{{ item.text }}</p><p v-if="seller" class="seller">{{ seller.name }}</p></main>
</template>

<style>
.seller { font-style: italic; }
</style>
